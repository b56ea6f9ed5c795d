"""Where actbench cannot run, one line says what to do."""

import shutil
import subprocess
import sys

from support.paths import ROOT


def test_on_windows_the_command_names_wsl():
    as_windows = "import sys, actbench; sys.platform = 'win32'; sys.modules.update(resource=None, fcntl=None)"
    script = f"{as_windows}; from actbench.cli.main import main; main()"
    done = subprocess.run([sys.executable, "-c", script, "--version"], capture_output=True, text=True)
    (line,) = done.stderr.splitlines()
    assert done.returncode == 2 and "WSL" in line


def test_make_passes_over_a_python_that_the_pinned_torch_lacks(tmp_path):
    def install_python(name, minor):
        """It runs `-c` as if it were of that version."""
        script = f'#!/bin/sh\nexec "{sys.executable}" -c "import sys; sys.version_info = (3, {minor}); $2"\n'
        (tmp_path / name).write_text(script)
        (tmp_path / name).chmod(0o755)

    def make(*words):
        command = [shutil.which("make"), *words]
        return subprocess.run(command, cwd=tmp_path, env={"PATH": str(tmp_path)}, capture_output=True, text=True)

    for name in ("Makefile", "pyproject.toml", "constraints.txt"):
        shutil.copy(ROOT / name, tmp_path)
    install_python("python3", 16)
    refused = make("reproduce")
    assert refused.returncode == 2 and "Python 3.14 or 3.15" in refused.stderr.splitlines()[0]
    install_python("python3.15", 15)
    assert "python3.15 -m venv" in make("--dry-run", "reproduce").stdout
    install_python("python3", 15)
    install_python("python3.14", 14)
    assert "python3.14 -m venv" in make("--dry-run", "reproduce").stdout


def test_make_clean_removes_the_packages_but_not_the_corpus_of_an_earlier_release(tmp_path):
    shutil.copy(ROOT / "Makefile", tmp_path)
    for name in ("bin/python", ".installed", "cache/builtin/text/documents.jsonl"):
        (tmp_path / ".venv" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / ".venv" / name).touch()
    subprocess.run(["make", "--silent", "clean"], cwd=tmp_path, check=True)
    assert [path.name for path in (tmp_path / ".venv").rglob("*") if path.is_file()] == ["documents.jsonl"]
