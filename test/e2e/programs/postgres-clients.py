# PostgreSQL clients that report which server they use. Each argument is NAME=HOST:PORT, and gets two
# sessions: one writes every 50 ms, and one is idle. Like a pool's, a session ends only with its
# connection: it has no timeout, and it stays after a read-only error.
# Each change is one line of JSON: {"atMs", "client", "session", "state", "node"}.
import json
import select
import sys
import threading
import time

import psycopg2
import psycopg2.errors

output = threading.Lock()


def run(client, host, port, session):
    last = None

    def report(state, node=""):
        nonlocal last
        if (state, node) != last:
            line = {"atMs": time.time() * 1000, "client": client, "session": session, "state": state, "node": node}
            with output:
                print(json.dumps(line), flush=True)
        last = (state, node)

    while True:
        connection = None
        try:
            connection = psycopg2.connect(host=host, port=port, user="postgres", application_name=client, connect_timeout=2, sslmode="disable")
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute("select current_setting('lab.node')")
            (node,) = cursor.fetchone()
            while session == "idle":
                report("open", node)
                select.select([connection], [], [])
                connection.poll()
            while True:
                try:
                    cursor.execute("insert into writes values (%s)", (client,))
                    report("writing", node)
                except psycopg2.errors.ReadOnlySqlTransaction:
                    report("read_only", node)
                time.sleep(0.05)
        except psycopg2.Error:
            report("closed")
            if connection is not None:
                connection.close()
            time.sleep(0.1)


for argument in sys.argv[1:]:
    name, address = argument.split("=")
    for kind in ("writer", "idle"):
        threading.Thread(target=run, args=(name, *address.split(":"), kind)).start()
