"""Downloads and verifies the twenty public-domain books used for the manual's results.

Run it as `python -m actbench.data.books`.
"""

import argparse
import signal
import sys
from http.client import HTTPException
from pathlib import Path
from urllib.parse import quote

from torch.hub import download_url_to_file

from actbench.errors import ActbenchError, BadInput, Problem, say
from actbench.files import user_path
from actbench.messages import log
from actbench.store.atomic import sha256

SOURCE = "https://raw.githubusercontent.com/mlschmitt/classic-books-markdown/944882722e9a96fa6cf2739dc2ea757e101f412f"
HASHES = Path(__file__).with_name("books.sha256")  # in the format of sha256sum


def get_books(folder: Path) -> int:
    """Downloads the books that are missing from the folder, and returns the total number of books. Never overwrites.

    Raises BadInput if the folder holds any other file, and ActbenchError if a download fails or has the wrong hash.
    """
    hashes = {}
    for line in HASHES.read_text(encoding="utf-8").splitlines():
        digest, name = line.split(maxsplit=1)
        hashes[name] = digest
    for path in sorted(folder.rglob("[!.]*")):  # any other file would end up in the corpus
        if path.is_file() and sha256(path) != hashes.get(path.relative_to(folder).as_posix()):
            hint = "remove it, or name another folder"
            raise BadInput(Problem("is not one of the books as they were published", str(path), hint=hint))
    for name, digest in hashes.items():
        path = folder / name
        if not path.is_file():
            log.info(f"downloading {name}")
            path.parent.mkdir(parents=True, exist_ok=True)
            url = f"{SOURCE}/{quote(name)}"
            try:
                download_url_to_file(url, str(path), hash_prefix=digest, progress=False)
            except (OSError, HTTPException, RuntimeError) as error:  # RuntimeError means a wrong hash
                raise ActbenchError(f"{url}: cannot be downloaded: {error} (the same command resumes)") from None
    return len(hashes)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser("python -m actbench.data.books", description="Download and check the books.")
    parser.add_argument("folder", nargs="?", default="books", type=user_path, help="default: books")
    folder = parser.parse_args(arguments).folder
    try:
        print(f"{folder} holds all {get_books(folder)} books, and their hashes are right")
    except (ActbenchError, OSError) as error:
        say(f"error: {error}")
        return error.exit_code if isinstance(error, ActbenchError) else 1
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
