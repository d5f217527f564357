#!/usr/bin/env python3
"""Serves a directory of releases on loopback, and prints its port. Usage: server.py DIRECTORY

The first part of a path selects how packages arrive: whole, redirected, truncated, unframed (truncated, without a length) or
stalled. A stalled download creates the file DIRECTORY/stalled.
"""

import http.server
import pathlib
import sys

ROOT = pathlib.Path(sys.argv[1])


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        _, mode, name = self.path.split("/", 2)
        if mode == "redirected":
            self.send_response(302)
            self.send_header("Location", f"/whole/{name}")
            self.end_headers()
            return
        if not (ROOT / name).is_file():
            self.send_error(404)
            return
        body = (ROOT / name).read_bytes()
        if not name.endswith(".deb"):
            mode = "whole"
        self.send_response(200)
        if mode != "unframed":
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body if mode == "whole" else body[: len(body) // 2])
        if mode == "stalled":
            (ROOT / "stalled").touch()
            self.rfile.read()

    def end_headers(self):
        # Without this header, wget sends its next request on the connection that is about to be closed.
        self.send_header("Connection", "close")
        super().end_headers()

    def log_message(self, *_):
        pass


server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)
server.serve_forever()
