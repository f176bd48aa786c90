// Tests sd_notify and the environment that systemd passes to a service.
import { expect, test } from "bun:test";
import { mkdtempSync, readFileSync, readlinkSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { openLibc } from "#agent/os/sys/libc.ts";
import { openNotifySocket } from "#test/support/base/notify-socket.ts";
import { Notifier, openServiceManager } from "./sd-notify.ts";

for (const kind of ["path", "abstract"]) {
  test(`assignments arrive as one datagram, by ${kind}`, () => {
    const directory = mkdtempSync(join(tmpdir(), "im-notify-"));
    const address = kind === "path" ? join(directory, "n") : `@im-notify-${process.pid}`;
    const { next, end } = openNotifySocket(address);
    const notifier = new Notifier(address);
    expect(notifier.notify(["READY=1", "STATUS=version 3"])).toBe(true);
    expect(notifier.notify(["WATCHDOG=1"])).toBe(true);
    expect(next()).toEqual({ text: "READY=1\nSTATUS=version 3", fd: -1 });
    expect(next()).toEqual({ text: "WATCHDOG=1", fd: -1 });
    end();
    rmSync(directory, { recursive: true });
  });
}

test("a listener sent to the fd store arrives as the same socket", () => {
  const address = `@im-notify-fd-${process.pid}`;
  const { next, end } = openNotifySocket(address);
  const listener = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data() {} } });
  const { fd } = listener as unknown as { fd: number };
  expect(new Notifier(address).notify(["FDSTORE=1", "FDNAME=im"], fd)).toBe(true);
  const got = next() ?? { text: "", fd: -1 };
  expect(got.text).toBe("FDSTORE=1\nFDNAME=im");
  expect(readlinkSync(`/proc/self/fd/${got.fd}`)).toBe(readlinkSync(`/proc/self/fd/${fd}`));
  openLibc().close(got.fd);
  listener.stop(true);
  end();
});

test("notifying returns false for a missing socket or an oversized message", () => {
  expect(new Notifier("/nowhere/notify").notify(["READY=1"])).toBe(false);
  expect(new Notifier("/nowhere/notify").notify([`STATUS=${"x".repeat(4_000)}`])).toBe(false);
});

test("the manager's variables apply only to the named pid, and are removed from the environment", () => {
  const env = {
    NOTIFY_SOCKET: "@here",
    WATCHDOG_USEC: "5000000",
    WATCHDOG_PID: "7",
    LISTEN_PID: "8",
    LISTEN_FDS: "2",
    LISTEN_FDNAMES: "a:b",
    PATH: "/bin",
  };
  expect(openServiceManager({ ...env }, 7)).toEqual({
    notifySocket: "@here",
    watchdogMs: 5_000,
    stored: [],
  });
  const left = { ...env };
  expect(openServiceManager(left, 9)).toMatchObject({ watchdogMs: undefined, stored: [] });
  expect(left as Record<string, string>).toEqual({ PATH: "/bin" });
  expect(
    openServiceManager({ NOTIFY_SOCKET: "here", LISTEN_PID: "9", LISTEN_FDS: "-1" }, 9),
  ).toEqual({
    notifySocket: undefined,
    watchdogMs: undefined,
    stored: [],
  });
});

test("stored descriptors arrive with their names and are close-on-exec", () => {
  const server = createServer();
  server.listen(0, "127.0.0.1");
  // Descriptors from 3 on belong to this test process. They only get the close-on-exec flag, which
  // the runtime sets anyway.
  const { stored: kept } = openServiceManager(
    { LISTEN_PID: "9", LISTEN_FDS: "1", LISTEN_FDNAMES: "x" },
    9,
  );
  expect(kept).toEqual([{ fd: 3, name: "x" }]);
  const flags = /flags:\s+(\d+)/.exec(readFileSync("/proc/self/fdinfo/3", "utf8"))?.[1] ?? "0";
  expect(Number.parseInt(flags, 8) & 0o2000000).toBe(0o2000000);
  server.close();
});
