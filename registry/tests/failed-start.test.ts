// A server that fails to start leaves no timer and no socket.
import { expect, spyOn, test } from "bun:test";
import { existsSync, mkdtempSync, readdirSync, readlinkSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { LOCAL_ACCESS_FILE } from "#agent/api/operator/operator-api.ts";
import type { Timers } from "#agent/base/clock.ts";
import { SILENT_LOG } from "#agent/base/log.ts";
import { systemClock, systemTimers } from "#agent/os/sys/clock.ts";
import { Mesh } from "#registry/changes/mesh.ts";
import { AbsentHosts } from "#registry/hosts/absent-hosts.ts";
import { Listener } from "#registry/http/listener.ts";
import { startRegistry } from "#registry/registry.ts";
import { SharedRoots } from "#registry/rotation/shared-roots.ts";

/** `pending` has the stack trace of each timer that has neither fired nor been cancelled. */
function trackedTimers(): { timers: Timers; pending: Set<Error> } {
  const real = systemTimers();
  const pending = new Set<Error>();
  const after: Timers["after"] = (delayMs, run) => {
    const trace = new Error(`${delayMs} ms`);
    pending.add(trace);
    const timer = real.after(delayMs, () => pending.delete(trace) && run());
    return { cancel: () => pending.delete(trace) && timer.cancel() };
  };
  return { timers: { after }, pending };
}

/** The sockets of this process, and its open files in `directory`. */
const openFiles = (directory: string): string[] =>
  readdirSync("/proc/self/fd")
    .map((fd) => `/proc/self/fd/${fd}`)
    .flatMap((path) => (existsSync(path) ? readlinkSync(path) : []))
    .filter((target) => target.startsWith("socket:") || target.startsWith(directory));

test.each([
  ["reading the roots", () => spyOn(SharedRoots.prototype, "open")],
  ["the first version", () => spyOn(Mesh.prototype, "open")],
  ["binding the port", () => spyOn(Listener.prototype, "listen")],
  ["the last feature", () => spyOn(AbsentHosts.prototype, "start")],
])("a start that fails at %s leaves no timer, socket or open file", async (_, spy) => {
  using stack = new DisposableStack();
  const stateDir = mkdtempSync(join(tmpdir(), "ironmesh-start-"));
  stack.defer(() => rmSync(stateDir, { recursive: true }));
  const failing = spy();
  stack.defer(() => failing.mockRestore());
  failing.mockImplementation(() => {
    throw new Error("injected");
  });
  const { timers, pending } = trackedTimers();
  const before = openFiles(stateDir);
  const listen = { address: "127.0.0.1", port: 0 };
  const config = {
    stateDir,
    listen,
    advertise: ["127.0.0.1"],
    trustDomain: "a.test",
    gossipPort: 0,
  };
  const started = startRegistry(config, { clock: systemClock(), timers, log: SILENT_LOG });
  await expect(started).rejects.toThrow("injected");
  // A stopped gossip member cancels no timers: they fire once more, and do nothing.
  const traces = [...pending].map((trace) => trace.stack ?? "");
  expect(traces.filter((trace) => !trace.includes("agent/membership/"))).toEqual([]);
  expect(openFiles(stateDir).filter((target) => !before.includes(target))).toEqual([]);
  expect(existsSync(join(stateDir, LOCAL_ACCESS_FILE))).toBe(false);
});
