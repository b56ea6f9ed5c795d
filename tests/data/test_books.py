"""The books are downloaded once, and only if their hashes are right. A server on this machine publishes them."""

from functools import partial
from http.server import HTTPServer, SimpleHTTPRequestHandler
from threading import Thread

import pytest

from actbench.data import books
from actbench.store.atomic import sha256

FIRST, SECOND = "A. Writer/A River's End.md", "A. Writer/Stones.md"


@pytest.fixture
def published(tmp_path, monkeypatch):
    folder = tmp_path / "published"
    (folder / "A. Writer").mkdir(parents=True)
    for name in (FIRST, SECOND):
        (folder / name).write_text(f"The text of {name}")
    (tmp_path / "hashes").write_text("".join(f"{sha256(folder / name)}  {name}\n" for name in (FIRST, SECOND)))
    with HTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder)) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        monkeypatch.setattr(books, "SOURCE", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setattr(books, "HASHES", tmp_path / "hashes")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        monkeypatch.chdir(tmp_path)
        yield folder
        server.shutdown()


def test_a_failed_download_resumes(published, tmp_path, capsys):
    (published / SECOND).rename("away")
    assert books.main([]) == 1 and "Stones.md: cannot be downloaded" in capsys.readouterr().err
    (tmp_path / "away").rename(published / SECOND)
    (published / FIRST).unlink()
    assert books.main([]) == 0
    assert all((tmp_path / "books" / name).read_text() == f"The text of {name}" for name in (FIRST, SECOND))


def test_a_download_with_another_hash_is_not_kept(published, tmp_path, capsys):
    (published / FIRST).write_text("Please log in.")
    assert books.main([]) == 1 and "hash" in capsys.readouterr().err
    assert not [path for path in (tmp_path / "books").rglob("*") if path.is_file()]


@pytest.mark.slow
@pytest.mark.parametrize("name", [FIRST, "notes.txt"])
def test_another_text_in_the_folder_is_named_and_left_alone(published, tmp_path, capsys, name):
    assert books.main(["mine"]) == 0
    (tmp_path / "mine" / name).write_text("My own.")
    assert books.main(["mine"]) == 2 and f"{name}: is not one of the books" in capsys.readouterr().err
    assert (tmp_path / "mine" / name).read_text() == "My own."
