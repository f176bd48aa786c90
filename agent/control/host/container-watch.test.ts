import { expect, test } from "bun:test";
import { VirtualClock } from "../../../test/support/base/virtual-clock.ts";
import type { ContainerEvents } from "../../os/host/container-names.ts";
import type { ProcessSelector } from "../../policy/local-workload.ts";
import type { ContainerNames } from "../../policy/lookup/container-networks.ts";
import type { Snapshot } from "../../policy/snapshot.ts";
import { ContainerWatch } from "./container-watch.ts";

const workloads = (...selectors: readonly ProcessSelector[]): Pick<Snapshot, "workloads"> => ({
  workloads: selectors.map((selector, i) => ({
    ...{ name: `w${i}`, namespace: "default", identity: "", serviceAccount: "", labels: {} },
    ...{ selector, outboundPort: 15_101 + i, ports: [], authorization: { deny: [], allow: [] } },
  })),
});
const JOBS = workloads({ is: "container", container: "jobs" }, { is: "uid", uid: 1 });

function watch() {
  const clock = new VirtualClock();
  const asked: ContainerEvents[] = [];
  const told: ContainerNames[] = [];
  let open = 0;
  const watched = new ContainerWatch({
    timers: clock,
    cgroups: { of: () => undefined, update: () => {} },
    follow: (events) => {
      asked.push(events);
      open++;
      return { close: () => open-- };
    },
    tell: (names) => told.push(names),
  });
  return { clock, asked, told, watched, open: () => open };
}

test("nobody is asked before a Workload names a container, nor after", () => {
  const { asked, told, watched, open } = watch();
  watched.follow(workloads({ is: "network", network: "172.18.0.0/16" }));
  expect(asked).toEqual([]);
  watched.follow(JOBS);
  watched.follow(JOBS);
  expect([asked.length, open()]).toEqual([1, 1]);
  asked[0]?.onTold({ runtimes: ["Docker"], containers: [["jobs", "172.17.0.2"]] });
  watched.follow(workloads());
  expect(open()).toBe(0);
  expect(told.at(-1)).toEqual({ containers: [], isLive: true });
});

test("a container that does not run is missing, and so is a runtime that does not answer", () => {
  const { asked, told, watched } = watch();
  watched.follow(JOBS);
  expect([watched.missing, watched.trouble]).toEqual([[], undefined]);
  asked[0]?.onTold({ runtimes: ["Docker"], containers: [["web", "172.17.0.2"]] });
  expect(watched.missing).toEqual(["workload default/w0: this host has no container jobs"]);
  expect(watched.trouble).toBeUndefined();
  asked[0]?.onTold({ runtimes: [], containers: [] });
  expect(told.at(-1)?.isLive).toBe(false);
  expect(watched.trouble?.next).toContain("podman.socket");
});

test("names end with whom they come from, who is asked again", () => {
  const { clock, asked, told, watched } = watch();
  watched.follow(JOBS);
  asked[0]?.onTold({ runtimes: ["Docker"], containers: [["jobs", "172.17.0.2"]] });
  asked[0]?.onEnd(undefined);
  expect(told.at(-1)).toEqual({ containers: [], isLive: true });
  clock.pass(10);
  expect(asked).toHaveLength(2);
  asked[1]?.onEnd("ENOENT");
  expect(told.at(-1)).toEqual({ containers: [], isLive: false });
  expect(watched.trouble?.found).toContain("ENOENT");
  clock.pass(10);
  expect(asked).toHaveLength(2);
  clock.pass(1_000);
  expect(asked).toHaveLength(3);
});
