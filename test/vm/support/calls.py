# calls.py METHOD URL PAUSE_MS: sends requests until /tmp/stop exists. Each has its own lookup and
# connection, and prints a line: the status (000 without a whole response), the seconds and any error.
import os
import sys
import time
from http.client import HTTPConnection, HTTPException
from urllib.parse import urlsplit

method, url = sys.argv[1], urlsplit(sys.argv[2])
while not os.path.exists("/tmp/stop"):
    start = time.monotonic()
    connection = HTTPConnection(url.netloc, timeout=15)
    try:
        connection.request(method, url.path, "body" if method == "POST" else None)
        response = connection.getresponse()
        response.read()
        status, error = response.status, ""
    except (OSError, HTTPException) as cause:
        status, error = "000", repr(cause)
    connection.close()
    print(status, f"{time.monotonic() - start:.3f}", error, flush=True)
    time.sleep(int(sys.argv[3]) / 1000)
