"""A loopback server that answers as the Hugging Face hub does when a public data set or model is read.

Run code against it in a subprocess with `HubStandIn.environment(home)`: the hub's client reads its address on import.
"""

import hashlib
import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

REPO = "org/name"
COMMIT = "0123456789abcdef0123456789abcdef01234567"


class HubStandIn:
    """Serves `files` (path: content) as the data set, or the model, `org/name` at one commit, within a `with` block.

    It drops the connection when a file in `unreachable` is downloaded.
    """

    def __init__(self, files, commit=COMMIT, kind="datasets"):
        self.files, self.commit, self.requests, self.unreachable = files, commit, [], set()
        self.api = f"/api/{kind}/{REPO}"
        self.resolve = f"/{REPO}/resolve/" if kind == "models" else f"/{kind}/{REPO}/resolve/"
        self.server = ThreadingHTTPServer(("127.0.0.1", 0), type("Handler", (Handler,), {"hub": self}))
        self.endpoint = f"http://127.0.0.1:{self.server.server_address[1]}"

    def __enter__(self):
        threading.Thread(target=self.server.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.server.shutdown()
        self.server.server_close()

    def environment(self, home):
        """The variables a subprocess needs, with every cache under `home`."""
        return client_environment(self.endpoint, home)

    def respond(self, path, body):
        """Status, headers and content for a request."""
        if path == self.api:
            return self._info()
        for prefix, answer in (
            (f"{self.api}/tree/", self._tree),
            (f"{self.api}/paths-info/", lambda _: _json([self._entry(p) for p in body["paths"] if p in self.files])),
            (f"{self.api}/revision/", lambda _: self._info()),
            (self.resolve, self._file),
        ):
            if path.startswith(prefix):
                revision, _, rest = path.removeprefix(prefix).partition("/")
                if revision not in ("main", self.commit):
                    return _missing("RevisionNotFound", f"Invalid rev id: {revision}")
                return answer(rest)
        return _missing("RepoNotFound", "Repository not found")

    def _info(self):
        siblings = [{"rfilename": name} for name in self.files]
        common = {"private": False, "gated": False, "tags": []}
        return _json({"id": REPO, "sha": self.commit, "siblings": siblings, **common})

    def _tree(self, folder):
        inside = [name for name in self.files if not folder or name.startswith(folder + "/")]
        if folder and not inside:
            return _missing("EntryNotFound", "Entry not found")
        return _json([self._entry(name) for name in inside])

    def _entry(self, name):
        content = self.files[name]
        return {"type": "file", "path": name, "size": len(content), "oid": hashlib.sha1(content).hexdigest()}

    def _file(self, name):
        if name not in self.files:
            return _missing("EntryNotFound", "Entry not found")
        tag = f'"{hashlib.sha1(self.files[name]).hexdigest()}"'
        return 200, {"ETag": tag, "X-Repo-Commit": self.commit, "Accept-Ranges": "bytes"}, self.files[name]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True  # or every answer waits 40 ms
    hub: HubStandIn

    def do_GET(self):
        path = unquote(urlsplit(self.path).path)
        self.hub.requests.append(f"{self.command} {path}")
        if self.command == "GET" and path.rpartition("/")[2] in self.hub.unreachable:
            self.close_connection = True
            return
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or b"{}")
        status, headers, content = self.hub.respond(path, body)
        first, _, last = self.headers.get("Range", "bytes=0-").removeprefix("bytes=").partition("-")
        part = content[int(first) : int(last) + 1 if last else None]
        if status == 200 and len(part) < len(content):
            status = 206
            headers["Content-Range"] = f"bytes {first}-{int(first) + len(part) - 1}/{len(content)}"
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(part))}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(part)

    do_HEAD = do_POST = do_GET

    def log_message(self, *_):
        pass


def client_environment(endpoint, home):
    """The variables that point the hub's client to `endpoint` and every cache into `home`."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("HF_")}
    return inherited | {
        "HF_ENDPOINT": endpoint,
        "HF_HOME": str(home / "hf"),
        "ACTBENCH_CACHE": str(home / "cache"),
    }


def _json(content):
    return 200, {"Content-Type": "application/json"}, json.dumps(content).encode()


def _missing(code, message):
    headers = {"X-Error-Code": code, "X-Error-Message": message}
    return 404, headers, json.dumps({"error": message}).encode()
