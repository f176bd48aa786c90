// Tests the demo's lab without the mesh: hosts, an ordinary resolver, the bookstore over plain
// HTTP, and a packet capture. This proves that the capture can detect the plaintext that the demo's
// check expects to be absent.

import { afterAll, beforeAll, expect, test } from "bun:test";
import { resolve } from "node:path";
import { Lab, removeLab } from "#cli/demo/lab/lab.ts";
import { PROGRAMS, startProgram, startResolver } from "#cli/demo/lab/programs.ts";
import { logPath, runningDemo, writeRunDirectory } from "#cli/demo/lab/run-directory.ts";
import { run } from "#cli/demo/lab/shell.ts";
import {
  addressOf,
  hostNamed,
  hostOf,
  namespaceOf,
  ORDINARY_NAME,
  UID,
} from "#cli/demo/parts/layout.ts";
import { Capture, isAllTlsRecords } from "#test/demo/capture.ts";
import { helperCommand, installHelpers } from "#test/demo/helpers.ts";
import type { MeasureJob, MeasureResult } from "#test/demo/parts/measure.ts";
import { isSkipped, NEEDS_EXECUTABLE, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";

const cannotRun = isSkipped("the demo's lab", NEEDS_PRIVILEGES ?? NEEDS_EXECUTABLE);
/**
 * The hosts run the executable instead of the sources, because their users cannot read a checkout
 * under /root.
 */
const EXECUTABLE = resolve("dist/meshctl");
/**
 * Tears down only a lab that this file created, because a user's demo may be running on this
 * machine.
 */
let isOurs = false;
const lab = new Lab([EXECUTABLE]);
const urlOf = (name: "details" | "ratings" | "reviews-v3", port: number): string =>
  `http://${addressOf(hostOf(name))}:${port}`;

beforeAll(async () => {
  if (cannotRun) return;
  if (runningDemo() !== undefined) throw new Error("stop the demo that runs on this machine first");
  isOurs = true;
  await removeLab();
  writeRunDirectory();
  await lab.up();
  await installHelpers();
  const env = {
    DETAILS_URL: urlOf("details", 9080),
    REVIEWS_URL: urlOf("reviews-v3", 9080),
    RATINGS_URL: urlOf("ratings", 9081),
  };
  const started = [startResolver(lab), ...PROGRAMS.map((one) => startProgram(lab, one, env))];
  expect(started.every((child) => child.pid !== undefined)).toBe(true);
});
afterAll(() => (isOurs ? lab.down() : undefined));

async function measure(host: string, uid: number, job: MeasureJob): Promise<MeasureResult> {
  const finished = await lab.run(namespaceOf(hostNamed(host)), helperCommand("measure", job), {
    uid,
  });
  if (finished.code !== 0) throw new Error(finished.stderr);
  return JSON.parse(finished.stdout) as MeasureResult;
}

const page = (host: string): MeasureJob => ({
  is: "requests",
  host,
  port: 9080,
  authority: "productpage:9080",
  path: "/productpage",
  headers: { "end-user": "jason" },
  times: 1,
  connections: 1,
  countGroup: 'id="reviews-version">([^<]+)<',
  timeoutMs: 5_000,
});

async function until(holds: () => Promise<boolean>): Promise<void> {
  while (!(await holds())) await Bun.sleep(50);
}

test.skipIf(cannotRun)(
  "the bookstore's page shows details and coloured stars, from programs on four hosts",
  async () => {
    const target = addressOf(hostNamed("web"));
    await until(
      async () => (await measure("south", UID.otherUser, page(target))).groups["v3"] === 1,
    );
    const { last } = await measure("south", UID.otherUser, page(target));
    expect(last.body).toContain("signed in as jason");
    expect(last.body).toContain("William Shakespeare");
    expect(last.body).toContain('color:red">★★★★★');
  },
);

test.skipIf(cannotRun)(
  "an ordinary name resolves through the router's resolver, and another does not exist",
  async () => {
    const lookUp = (name: string) =>
      lab.run(namespaceOf(hostNamed("web")), ["getent", "hosts", name], { uid: UID.otherUser });
    await until(async () => (await lookUp(ORDINARY_NAME)).code === 0);
    expect((await lookUp(ORDINARY_NAME)).stdout).toStartWith("10.77.1.1");
    expect((await lookUp("nobody.example.test")).code).not.toBe(0);
  },
);

test.skipIf(cannotRun)("a capture on the router reads plain HTTP between hosts", async () => {
  const capture = await Capture.start(lab, logPath("capture"));
  await measure("south", UID.otherUser, page(addressOf(hostNamed("web"))));
  const flows = await capture.stop();
  const requests = flows.filter(({ payload }) => payload.includes("GET /reviews/0 HTTP/1.1"));
  expect(requests).toHaveLength(1);
  expect(isAllTlsRecords(requests[0]?.payload ?? Buffer.alloc(0))).toBe(false);
});

test.skipIf(cannotRun)("tearing down the lab removes its namespaces and files", async () => {
  await lab.down();
  expect((await run(["ip", "netns"])).stdout).not.toContain("im-demo-");
  expect(
    (await run(["ls", "/run/netns", "/etc/netns", "/run/ironmesh-demo"])).stdout,
  ).not.toContain("im-demo");
});
