import { expect, jest, mock, test } from "bun:test";
import { SILENT_LOG } from "#agent/base/log.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { type ActivatorDeps, SnapshotActivator } from "./activate.ts";

const SNAPSHOT = { epoch: 1, version: 1, workloads: [], services: [], endpoints: [] };
const ignored = new Proxy({}, { get: () => () => undefined });

test.each([
  ["a data thread", false, true],
  ["the redirect", true, false],
])(
  "a successor takes over although %s is ready only after the rules",
  async (_, allServe, isReady) => {
    const threads = { allServe, setSnapshot: () => activator.onServing(1, 1) };
    const redirect = { isReady, status: {} };
    const takeOver = mock();
    const activator: SnapshotActivator = new SnapshotActivator({
      ...{ subsystems: ignored, threadCount: ignored, systemd: ignored, slots: ignored },
      ...{ memoryTrimmer: ignored, plugins: {}, quotas: {}, gateways: {}, log: SILENT_LOG },
      threads,
      host: { redirect, portConflicts: ignored },
      upgrade: { isSuccessor: true, takeOver, moves: ignored, generations: { older: ignored } },
      control: () => undefined,
    } as unknown as ActivatorDeps);
    const activated = activator.activate(SNAPSHOT as unknown as Snapshot);
    await new Promise((resolve) => setImmediate(resolve));
    expect(takeOver).not.toHaveBeenCalled();
    threads.allServe = true;
    redirect.isReady = true;
    await activated;
    expect(takeOver).toHaveBeenCalledTimes(1);
  },
);

test.each(["issued", "rejected"])(
  "a version is not served while its certificates are being issued, until they are %s",
  async (outcome) => {
    const setSnapshot = mock(() => activator.onServing(1, 1));
    const identities = { isIssuing: true };
    const activator: SnapshotActivator = new SnapshotActivator({
      ...{ subsystems: ignored, threadCount: ignored, systemd: ignored, slots: ignored },
      ...{ memoryTrimmer: ignored, metrics: ignored, plugins: {}, quotas: {}, log: SILENT_LOG },
      threads: { setSnapshot, setKeys() {} },
      host: { redirect: { status: {} }, portConflicts: ignored },
      upgrade: { moves: ignored, generations: { older: ignored } },
      control: () => ({ identities }),
    } as unknown as ActivatorDeps);
    const pass = async (seconds: number) => {
      for (let i = 0; i < seconds * 10; i++) await jest.advanceTimersByTime(100);
    };
    jest.useFakeTimers();
    try {
      const workloads = [{ identity: "a", ports: [] }];
      void activator.activate({ ...SNAPSHOT, workloads } as unknown as Snapshot);
      await pass(30);
      expect(setSnapshot).not.toHaveBeenCalled();
      const key = { identity: "a", certificates: [], keyPem: "" };
      if (outcome === "issued") activator.useKeys({ identities: [key], trustBundle: [] });
      else identities.isIssuing = false;
      await pass(4);
      expect(setSnapshot).toHaveBeenCalledTimes(1);
    } finally {
      jest.useRealTimers();
    }
  },
);
