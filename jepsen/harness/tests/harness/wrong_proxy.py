"""Makes a node of a real Palisade cluster wrong: wrong_proxy.py PORT NODE_ADDRESS NAME WRONG

WRONG has the words of wrong_system.py. The proxy renames locks, so that requests miss each other.
"""

import http.client
import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PORT, NODE, NAME, WRONG = sys.argv[1:]
PREFIX = "palisade-jepsen"


def choose_prefix(body: str) -> str:
    if WRONG in ("shares-nothing", f"stale-{NAME}"):
        return f"only-{NAME}"
    if WRONG == "always-grants" and body:
        return f"only-{json.loads(body).get('lease')}"
    return PREFIX


class Proxy(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
        # The harness begins only if each endpoint grants its probe.
        if f"refuses-{NAME}" == WRONG and PREFIX in body and "/probe/" not in body:
            status, answer = 503, json.dumps({"code": "no_leader"})
        else:
            prefix, node = choose_prefix(body), http.client.HTTPConnection(NODE, timeout=30)
            path, body = self.path.replace(PREFIX, prefix), body.replace(PREFIX, prefix)
            node.request(self.command, path, body or None, {"content-type": "application/json"})
            response = node.getresponse()
            status, answer = response.status, response.read().decode().replace(prefix, PREFIX)
            node.close()
        self.send_response(status)
        self.send_header("content-length", str(len(answer.encode())))
        self.end_headers()
        self.wfile.write(answer.encode())

    do_POST = do_GET


ThreadingHTTPServer.request_queue_size = 100
ThreadingHTTPServer(("127.0.0.1", int(PORT)), Proxy).serve_forever()
