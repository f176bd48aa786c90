// Tests that the runtime serves a main thread's listener again after its repair.
import { expect, test } from "bun:test";
import { once } from "node:events";
import { connect } from "node:net";
import type { Timers } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { openLibc, SHUT_RDWR } from "#agent/os/sys/libc.ts";
import { freePort } from "#test/support/base/free-port.ts";
import { ListenerRepair } from "./listener-repair.ts";
import { listenOn } from "./listening-socket.ts";
import { serveLocally } from "./local-http.ts";

const timers: Timers = {
  after(_, run) {
    const timer = setTimeout(run, 50);
    return { cancel: () => clearTimeout(timer) };
  },
};

test("a destroyed HTTP listener responds again", async () => {
  const port = await freePort();
  const fd = listenOn("127.0.0.1", port);
  const server = serveLocally(fd, () => ({ status: 200, contentType: "text/plain", body: "" }));
  const expectResponse = async (): Promise<void> => {
    const socket = connect(port, "127.0.0.1");
    socket.write("GET / HTTP/1.0\r\n\r\n");
    expect(String(await once(socket, "data"))).toContain(" 200 ");
    socket.destroy();
  };
  await expectResponse();
  openLibc().shutdown(fd, SHUT_RDWR); // like `ss -K`, without its privileges
  const { promise, resolve: onReopened } = Promise.withResolvers<unknown>();
  const sockets = () => [{ name: "metrics", fd }];
  const repair = new ListenerRepair({}, { timers, log: SILENT_LOG, sockets, onReopened });
  try {
    await promise;
    server.restart();
    await expectResponse();
  } finally {
    repair.stop();
    server.close();
  }
});
