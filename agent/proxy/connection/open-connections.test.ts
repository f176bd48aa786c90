// Tests the idle timeout and the memory cost of open connections.
import { estimateShallowMemoryUsageOf } from "bun:jsc";
import { expect, test } from "bun:test";
import { Deadline, TimerWheel } from "#agent/base/timer-wheel.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { app, ok, responding, sendRequest } from "#test/support/http/http-conversation.ts";
import { MeshFixture } from "#test/support/mesh/mesh-fixture.ts";
import { type OpenConnection, OpenConnections } from "./open-connections.ts";

const IDLE_MS = 10_000;
const CALLER = { key: "somebody", parent: undefined };

class Quiet implements OpenConnection {
  openIndex = -1;
  endedMs: number | undefined;
  activeMs = 0;
  readonly open: OpenConnections;
  constructor(open: OpenConnections) {
    this.open = open;
    open.add(this, CALLER);
  }
  drain(): void {}
  cut(): void {}
  onSnapshotChanged(): void {}
  endIdle(nowMs: number): number {
    const dueMs = this.activeMs + IDLE_MS;
    if (dueMs > nowMs) return dueMs;
    this.endedMs = nowMs;
    this.open.delete(this);
    return Number.POSITIVE_INFINITY;
  }
}

function opening(): { clock: VirtualClock; open: OpenConnections } {
  const clock = new VirtualClock();
  const wheel = new TimerWheel(() => clock.nowMs());
  clock.drive(wheel);
  const deadline = (run: () => void): Deadline => new Deadline(wheel, { onDue: run });
  return {
    clock,
    open: new OpenConnections({ idleTimeoutMs: IDLE_MS }, { now: () => clock.nowMs(), deadline }),
  };
}

test("each idle connection ends at its own timeout, at most a 256th of it late", () => {
  const { clock, open } = opening();
  const quiet: Quiet[] = [];
  for (let i = 0; i < 500; i++) {
    const one = new Quiet(open);
    one.activeMs = clock.nowMs();
    quiet.push(one);
    clock.pass(37);
  }
  clock.pass(2 * IDLE_MS);
  for (const one of quiet) {
    const lateMs = (one.endedMs ?? Number.POSITIVE_INFINITY) - one.activeMs - IDLE_MS;
    expect(lateMs).toBeGreaterThanOrEqual(0);
    expect(lateMs).toBeLessThanOrEqual(IDLE_MS / 256 + 32); // Two ticks of the timer wheel.
  }
  expect(open.size).toBe(0);
});

test("the idle check restarts for a connection that opens after all others have ended", () => {
  const { clock, open } = opening();
  new Quiet(open).activeMs = clock.nowMs();
  clock.pass(3 * IDLE_MS);
  const late = new Quiet(open);
  late.activeMs = clock.nowMs();
  clock.pass(IDLE_MS + 100);
  expect(late.endedMs).toBeDefined();
});

test("an idle HTTP connection is one small object, without a deadline of its own", () => {
  const mesh = new MeshFixture();
  app(
    mesh,
    responding(() => ok()),
  );
  for (let i = 0; i < 5; i++) expect(sendRequest(mesh)).toBe(ok());
  const open = mesh.client.plane.context.open.all();
  expect(open).toHaveLength(5);
  for (const connection of open) {
    expect(estimateShallowMemoryUsageOf(connection)).toBeLessThanOrEqual(112);
    expect(Object.values(connection)).toEqual([mesh.client.plane.context, connection.openIndex]);
  }
});
