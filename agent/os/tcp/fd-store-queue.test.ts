// Tests storing listeners with a slow service manager.
import { expect, test } from "bun:test";
import { Loop } from "#agent/os/loop/loop.ts";
import { listenTcp, localEnd } from "#agent/os/loop/socket.ts";
import { openNotifySocket } from "#test/support/base/notify-socket.ts";
import { ListenerStore } from "./listener-store.ts";

test("listeners open while the service manager does not read, and those still open are stored later", async () => {
  const notifySocket = `@im-store-${process.pid}`;
  const manager = openNotifySocket(notifySocket);
  const loop = new Loop();
  const listeners = new ListenerStore({ thread: 0, notifySocket, stored: [] }, loop);
  const open = () => listeners.open("outbound", "127.0.0.1", 0);
  const portOf = (fd: number) => localEnd(loop, fd).port;
  // More than the manager's socket queues.
  const fds = Array.from({ length: 600 }, open);
  const [closed, replaced] = [open(), open()];
  const other = listenTcp(loop, "127.0.0.1", 0);
  if (!other.ok) throw new Error(other.error);
  loop.libc.dup3(other.value, closed, 0);
  fds.push(listeners.duplicate(replaced) ?? -1);
  loop.libc.close(replaced);
  const stored: number[] = [];
  await new Promise<void>((resolve) => {
    loop.onIterationEnd = () => {
      for (let message = manager.next(); message !== undefined; message = manager.next()) {
        stored.push(portOf(message.fd));
        loop.libc.close(message.fd);
      }
      if (stored.length >= fds.length) resolve();
    };
    void loop.start();
  });
  loop.stop();
  expect(stored).toEqual(fds.map(portOf));
  for (const fd of [...fds, closed, other.value]) loop.libc.close(fd);
  manager.end();
});
