"""The bookstore's four services. Usage: bookstore.py SERVICE PORT VERSION

They call each other by name over plain HTTP, and contain no code for the mesh.
"""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import urlopen

SERVICE, PORT, VERSION = sys.argv[1:]


def call(service):
    """Returns the response of another service, or the error, so that the rest of the page still loads."""
    try:
        with urlopen(f"http://{service}:9080/{service}/0", timeout=10) as response:
            return json.load(response)
    except OSError as error:
        return {"error": str(error)}


SERVICES = {
    "productpage": lambda: {"title": "The Comedy of Errors", "details": call("details"), "reviews": call("reviews")},
    "details": lambda: {"author": "William Shakespeare", "year": 1595},
    "reviews": lambda: {"text": "An entertaining play.", "version": VERSION, **({} if VERSION == "v1" else call("ratings"))},
    "ratings": lambda: {"stars": 5},
}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = json.dumps(SERVICES[SERVICE](), indent=2).encode() + b"\n"
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer(("", int(PORT)), Handler).serve_forever()
