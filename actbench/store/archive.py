"""Exports runs and their studies to a single archive, and imports such archives.

An archive is a plain tar. SHA256SUMS comes first and lists every other file, so that `sha256sum -c SHA256SUMS` checks
it without actbench; the folders of runs and studies follow. The same runs give identical bytes. Archives are
untrusted: no run is imported until the whole archive has been verified.
"""

import contextlib
import gzip
import hashlib
import io
import json
import lzma
import re
import secrets
import shutil
import tarfile
import zlib
from collections.abc import Iterable, Mapping
from compression import zstd
from pathlib import Path
from typing import TypedDict

from actbench.activations.custom.loading import UNTRUSTED_MARKER
from actbench.errors import BadInput, Problem, RunFailed, first_line
from actbench.files import read_json
from actbench.store.atomic import flush, replacing, sha256
from actbench.store.index import READ_ERRORS, read_row
from actbench.store.private_paths import message_without_folders, names_home, public_records
from actbench.store.remove import IMPORTING, clean
from actbench.store.run import FORMAT, LEFT_OUT, PREDICTIONS, Run, lock_of
from actbench.store.writer import RECORDS, UNRECORDED, files_in

SUMS = "SHA256SUMS"
MAX_SUMS = 64 * 2**20  # bytes, for some 400,000 files
TAR_MAGIC = slice(257, 262)  # the bytes of a tar file that say "ustar"
WEIGHTS, TOKENIZER = "model.safetensors", "tokenizer.json"
STUDY_RECORD = "study.json"  # marks a study's folder, and lists its `runs`
DECOMPRESSION_ERRORS = (gzip.BadGzipFile, zlib.error, lzma.LZMAError, zstd.ZstdError)
NOT_IN_NAMES = re.compile(r"[\\\x00-\x1f\x7f\ud800-\udfff]")


class Exported(TypedDict):
    runs: list[str]
    files: int
    bytes: int
    left_out: list[str]  # files
    orphans: list[str]  # fine-tuning runs and evaluations whose model's run is not included


class Imported(TypedDict):
    imported: list[str]  # the new runs
    already_here: dict[str, list[str]]  # for each run that already existed, the files that only the archive has
    left_out: dict[str, list[str]]  # for each new run, the files in its manifest that the archive omits
    with_code: list[str]  # new runs with Python code, which is not executed until the user allows it
    studies: dict[str, bool]  # whether each study was imported; a different study of the same name is not replaced


def export(
    runs: Iterable[Run],
    output: Path,
    *,
    weights: bool = True,
    checkpoints: bool = False,
    keep_paths: bool = False,
    studies: Mapping[str, Path | bytes] | None = None,
    here: Path | None = None,
) -> Exported:
    """Writes finished runs to one archive atomically, after verifying every file against its manifest.

    With `weights=False`, the archive omits the weights, and any tokenizer that was trained on the user's corpus. It
    records the omission, and the files' hashes stay in the manifests.

    Unless `keep_paths` is set, predicted answers are omitted and the user's folders are removed from all paths. Paths
    then become relative to `here`, which defaults to the working directory.

    `studies` maps paths in the archive to a study's files, each given as a path or as bytes. If it is not empty, failed
    runs are exported too, because a comparison with a failed run may get no verdict.

    Raises BadInput for an unfinished run, and RunFailed for a run whose files do not match its manifest.
    """
    if output.suffix != ".tar":
        raise BadInput(Problem("the name must end in .tar", str(output)))
    if not output.parent.is_dir():
        raise BadInput(Problem("no such folder", str(output)))
    runs = sorted({run.id: run for run in runs}.values(), key=lambda run: run.id)
    unfinished = [run for run in runs if not run.is_finished and not (studies and run.status == "failed")]
    if unfinished:
        raise BadInput(Problem(f"run {run.id} is not finished ({run.status})") for run in unfinished)
    files: dict[str, Path | bytes] = {}
    left_out: list[str] = []
    unwanted = {name for name, is_wanted in ((WEIGHTS, weights), (PREDICTIONS, keep_paths)) if not is_wanted}
    for run in runs:
        private = {TOKENIZER} if not weights and _has_learned_users_words(run) else set()
        without = sorted({*run.left_out, *((unwanted | private) & run.file_hashes.keys())})
        files |= _files(run, without, checkpoints)
        if not keep_paths:
            files |= {f"{run.id}/{name}": content for name, content in public_records(run, here or Path.cwd()).items()}
        left_out += [f"{run.id}/{name}" for name in without]
    files |= studies or {}
    files |= {f"{name.partition('/')[0]}/{UNTRUSTED_MARKER}": b"" for name in studies or () if name.endswith(".py")}
    for name, content in files.items():
        if not keep_paths and names_home(content):
            hint = "pass --keep-paths to export it anyway; that also keeps the paths in the run's metadata"
            raise BadInput(Problem("has a path into your home folder, which cannot be removed", name, hint=hint))
    sums = "".join(f"{_sha256(content)}  {name}\n" for name, content in files.items())
    with replacing(output) as temporary, tarfile.open(temporary, "w", format=tarfile.PAX_FORMAT) as archive:
        for name, content in {SUMS: sums.encode(), **files}.items():
            _add(archive, name, content)
    ids = [run.id for run in runs]
    orphans = [run.id for run in runs if run.parent_id not in (None, *ids)]
    size = output.stat().st_size
    return {"runs": ids, "files": len(files), "bytes": size, "left_out": left_out, "orphans": orphans}


def _has_learned_users_words(run: Run) -> bool:
    """Whether the run's tokenizer may have been trained on the user's data, so that it may reveal words from it."""
    recipe = run.recipe
    is_inherited = recipe.start is not None  # the parent may have trained it on another corpus
    return is_inherited or (recipe.tokenizer.file is None and recipe.corpus.source in ("files", "hub", "mixture"))


def with_parents(runs: Iterable[Run]) -> list[Run]:
    chosen = list(runs)
    for child in chosen:  # the list grows: parents may have parents
        if child.parent_id is None or child.parent_id in [run.id for run in chosen]:
            continue
        parent = Run(child.folder.parent / child.parent_id)
        if (parent.folder / "run.json").is_file():
            chosen.append(parent)
    return chosen


def _add(archive: tarfile.TarFile, name: str, content: Path | bytes) -> None:
    member = tarfile.TarInfo(name)  # without times, owners and modes, so that the same runs make the same bytes
    if isinstance(content, bytes):
        member.size = len(content)
        archive.addfile(member, io.BytesIO(content))
        return
    member.size = content.stat().st_size
    with content.open("rb") as file:
        archive.addfile(member, file)


def _files(run: Run, without: list[str], checkpoints: bool) -> dict[str, Path | bytes]:
    """A run's files by their path in the archive: the manifest, the files that it lists, and figures added later."""
    names = {*run.file_hashes, "manifest.json" if run.is_finished else "failure.json"}
    excluded = set(UNRECORDED) - {"checkpoints"} if checkpoints else set(UNRECORDED)
    # A symlink is exported only if the manifest lists it, as when a run's weights were moved to another disk.
    names |= {name for name in files_in(run.folder, excluded) if not (run.folder / name).is_symlink()}
    if not run.is_finished and (run.folder / "metrics.jsonl").is_file():
        names.add("metrics.jsonl")
    names -= set(without)
    damaged = set(run.damaged_files()) & names
    if damaged:
        raise RunFailed(f"{run.id}: damaged, not exported: {', '.join(sorted(damaged))}")
    files: dict[str, Path | bytes] = {f"{run.id}/{name}": run.folder / name for name in sorted(names)}
    invalid = [name for name in files if not _is_safe_name(name)]
    if invalid:
        raise BadInput(Problem("an archive cannot hold a file with this name", where=repr(invalid[0])))
    if any(name.endswith(".py") for name in names):  # protects those who unpack the archive with tar
        files[f"{run.id}/{UNTRUSTED_MARKER}"] = b""
    if without:
        files[f"{run.id}/{LEFT_OUT}"] = (json.dumps({"left_out": without}) + "\n").encode()
    return files


def is_checkpoint(path: Path) -> bool:
    """Whether the file looks like a Lightning checkpoint: named *.ckpt, or a zip file that begins with data.pkl."""
    if not path.is_file():
        return False
    with path.open("rb") as file:
        start = file.read(tarfile.BLOCKSIZE)
    if start[TAR_MAGIC] == b"ustar":
        return False
    return path.suffix == ".ckpt" or (start.startswith(b"PK") and b"data.pkl" in start)


def import_archive(archive: Path, root: Path) -> Imported:
    """Imports the runs of an archive, which may be compressed. On any problem, raises BadInput and imports nothing."""
    if not archive.is_file():
        raise BadInput(Problem("is a folder, not an archive" if archive.is_dir() else "no such file", str(archive)))
    existed = root.exists()
    root.mkdir(parents=True, exist_ok=True)
    clean(root)
    folder = root / f"{IMPORTING}{secrets.token_hex(4)}"
    folder.mkdir()
    try:
        with lock_of(folder):  # marks the folder as in use
            sums = _unpack(archive, folder)
            folders = sorted({name.partition("/")[0] for name in sums})
            names = [name for name in folders if f"{name}/{STUDY_RECORD}" not in sums]
            studies = {name: _may_replace(root / name, folder / name, archive) for name in folders if name not in names}
            for name in names:
                _check_run(Run(folder / name), sums, archive, may_have_failed=bool(studies))
            new = [name for name in names if not _exists(root / name, folder / name, archive)]
            left_out = {name: Run(folder / name).left_out for name in new if Run(folder / name).left_out}
            with_code = [name for name in new if any((folder / name).rglob("*.py"))]
            for name in with_code:
                (folder / name / UNTRUSTED_MARKER).touch()
            for name in new:
                (folder / name).rename(root / name)
            for name in filter(studies.get, studies):
                if any((folder / name).rglob("*.py")):
                    (folder / name / UNTRUSTED_MARKER).touch()
                shutil.copytree(folder / name, root / name, dirs_exist_ok=True)
            flush(root)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        if not existed:
            with contextlib.suppress(OSError):
                root.rmdir()  # succeeds only if it is empty
    lacking: dict[str, list[str]] = {name: [] for name in names if name not in new}
    for path in sums:
        run_id, _, name = path.partition("/")
        if run_id in lacking and name not in (UNTRUSTED_MARKER, LEFT_OUT) and not (root / path).exists():
            lacking[run_id].append(name)
    return {"imported": new, "already_here": lacking, "left_out": left_out, "with_code": with_code, "studies": studies}


def _may_replace(existing: Path, unpacked: Path, archive: Path) -> bool:
    """Whether the archive's study may be written to `existing`: the folder is new, or holds an earlier import of it.

    A study that has run in this folder belongs to the user, and is never replaced.
    """
    try:
        incoming = set(read_json(unpacked / STUDY_RECORD)["runs"])
    except BadInput, KeyError, TypeError:
        raise _bad(archive, f"{unpacked.name} is not a study's folder") from None
    with contextlib.suppress(BadInput, KeyError, TypeError):
        record = read_json(existing / STUDY_RECORD)
        return record["working_folder"] is None and incoming >= set(record["runs"])
    return not existing.exists() and not existing.is_symlink()


def _unpack(archive: Path, folder: Path) -> dict[str, str]:
    """Writes the archive's files into `folder`, verifies each, and returns their hashes by name."""
    sums: dict[str, str] = {}
    seen: set[str] = set()
    try:
        with tarfile.open(archive) as tar:
            for member in tar:
                if not sums:
                    sums = _read_sums(tar, member, archive)
                    continue
                if not member.isreg() or member.sparse is not None:
                    raise _bad(archive, f"{member.name!r} is not a regular file")
                if member.name in seen:
                    raise _bad(archive, f"{member.name!r} occurs twice")
                if member.name not in sums:  # `sums` has no path that escapes the folder
                    raise _bad(archive, f"{member.name!r} is not in its {SUMS}")
                if member.size > shutil.disk_usage(folder).free:  # a compressed file may unpack to any size
                    raise _bad(archive, f"{member.name} has {member.size:,} bytes, more than the disk has free")
                seen.add(member.name)
                path, source = folder / member.name, tar.extractfile(member)
                assert source is not None
                path.parent.mkdir(parents=True, exist_ok=True)
                with path.open("xb") as target:
                    shutil.copyfileobj(source, target)
                flush(path)
                if sha256(path) != sums[member.name]:
                    raise _bad(archive, f"{member.name} is damaged: its sha256 is not the one in {SUMS}")
    except FileExistsError, NotADirectoryError:
        raise _bad(archive, f"{member.name!r} collides with another name") from None
    except (tarfile.TarError, EOFError, ValueError, OverflowError, *DECOMPRESSION_ERRORS) as error:
        message = f"cannot be read as a tar file: {first_line(error).removesuffix(':')}"
        raise _bad(archive, message, "it may have been truncated, or compressed with another program") from None
    missing = sorted(sums.keys() - seen)
    if missing:
        raise _bad(archive, f"{missing[0]} is missing", "it may have been truncated")
    if not sums:
        raise _bad(archive, "holds no runs")
    return sums


def _read_sums(tar: tarfile.TarFile, member: tarfile.TarInfo, archive: Path) -> dict[str, str]:
    content = tar.extractfile(member) if member.isreg() and member.name == SUMS else None
    if content is None or member.size > MAX_SUMS:
        raise _bad(archive, f"does not begin with {SUMS}", "expected an archive from 'actbench runs export'")
    sums: dict[str, str] = {}
    for number, line in enumerate(content.read().decode(errors="replace").split("\n")[:-1], start=1):
        digest, _, name = line.partition("  ")
        if not re.fullmatch(r"[0-9a-f]{64}", digest) or name in sums or not _is_safe_name(name):
            raise _bad(archive, f"line {number} of {SUMS} is not a valid 'HASH  RUN/FILE' entry: {line[:120]!r}")
        sums[name] = digest
    return sums


def _check_run(run: Run, sums: dict[str, str], archive: Path, *, may_have_failed: bool) -> None:
    """Raises BadInput unless the folder is a finished run whose files match its manifest."""
    try:
        read_row(run)
        if may_have_failed and run.status == "failed" and run.failure:
            return
        if run.manifest is None:
            raise BadInput("not finished")
        formats = {run.manifest["format"], run.info["format"]}
        left_out = run.left_out
    except READ_ERRORS:
        raise _bad(archive, f"{run.id} is not a finished run's folder") from None
    if formats != {FORMAT}:
        raise _bad(archive, f"{run.id} has another format than this actbench reads ({FORMAT})")
    names = {*run.file_hashes, "run.json"} - set(left_out)
    wrong = sorted(name for name in names if sums.get(f"{run.id}/{name}", "") != run.file_hashes.get(name))
    if wrong:
        raise _bad(archive, f"{run.id}: not what its manifest records: {', '.join(wrong)}")
    flush(run.folder)


def _exists(existing: Path, unpacked: Path, archive: Path) -> bool:
    """Whether the same run is already present. Raises BadInput if something else has its name."""
    if not existing.exists() and not existing.is_symlink():
        return False
    with contextlib.suppress(BadInput):  # its manifest is damaged
        if _fingerprint(Run(existing)) == _fingerprint(Run(unpacked)):
            return True
    hint = "nothing was imported; if you have trained it too, import into another folder with --runs"
    raise _bad(archive, f"{existing} exists and is not a copy of the archive's", hint)


def _fingerprint(run: Run) -> object:
    """Returns a value that is equal for a run and its exports, although an export may have rewritten its paths."""
    if run.manifest is None:
        return run.failure and (run.info["created"], message_without_folders(run.failure))
    hashes = {name: digest for name, digest in run.file_hashes.items() if name not in RECORDS}
    return run.manifest.get("finished"), hashes, run.manifest["summary"].get("headline")


def _is_safe_name(name: str) -> bool:
    """Whether the name is `<run>/<file>`, cannot escape the folder, and fits on a line of SHA256SUMS."""
    parts = name.split("/")
    escapes = name.startswith(".") or {"", ".", ".."} & set(parts)
    return len(parts) > 1 and not escapes and not NOT_IN_NAMES.search(name)


def _sha256(content: Path | bytes) -> str:
    return hashlib.sha256(content).hexdigest() if isinstance(content, bytes) else sha256(content)


def _bad(archive: Path, message: str, hint: str = "") -> BadInput:
    return BadInput(Problem(message, where=str(archive), hint=hint))
