"""Pretends to be a node of Palisade, but grants every lock to everybody: broken_palisade.py PORT CLUSTER_ID

It prints the path of each request. Its errors repeat the access token, as some proxies do. Below /moved, it redirects.
"""

import itertools
import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

tokens = itertools.count(1)


class Node(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        print(self.path, flush=True)
        authorization = self.headers.get("authorization", "")
        answers: dict[str, object] = {
            "/version": {"version": "0.0.0"},
            "/v1/cluster": {"cluster_id": sys.argv[2]},
            "/v1/acquire": {"granted": True, "token": next(tokens), "ttl_ms": 2000, "lease": "0" * 32},
            "/v1/release": {"was_held": True},
            "/v1/leases/revoke": {},
        }
        status = 307 if self.path.startswith("/moved") else 200 if self.path in answers else 500
        body = json.dumps(answers.get(self.path, {"code": authorization, "detail": authorization})).encode()
        self.send_response(status)
        self.send_header("location", "/elsewhere")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET


ThreadingHTTPServer.request_queue_size = 100
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Node).serve_forever()
