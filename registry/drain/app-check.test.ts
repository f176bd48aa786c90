// Tests the verdict on an app from its agent's successive reports.
import { expect, test } from "bun:test";
import type { RecentCalls } from "#agent/api/messages/drain-reports.ts";
import { AppCheck } from "./app-check.ts";

type Report = (second: number) => Partial<RecentCalls> & { readonly unread?: number };
const service = "web";

/** The drained endpoint has served 100 calls, and denied `rejected` of them. */
function decide(report: Report, rejected = 0, waitSeconds = 0): string {
  const check = new AppCheck();
  const history = [
    { reporter: "destination", service, calls: 100, errors: 0, rejected, waitSeconds },
  ] as const;
  for (let second = 0; second < 10; second++) {
    const { unread: count = 0, ...calls } = report(second);
    const app = {
      workload: "default/web",
      isTask: false,
      closedPorts: [],
      unread: [{ port: 80, count }],
      recentCalls: [{ service, succeeded: 5, faults: 0, rejected: 0, sentBytes: 0, ...calls }],
    };
    const verdict = check.verdictOf({ host: "b", service, port: 80 }, app, history, second * 1_000);
    if (verdict !== "undecided") return `${verdict} after ${second} s`;
  }
  return "undecided";
}

test.each<[string, string, Report]>([
  ["is idle", "healthy after 0 s", () => ({ succeeded: 0 })],
  ["reads its calls, and hangs", "failing after 5 s", () => ({ succeeded: 0, waitSeconds: 9 })],
  ["answers slowly", "healthy after 2 s", (s) => ({ succeeded: Number(s > 1), waitSeconds: 9 })],
  ["is busy", "healthy after 1 s", (s) => ({ unread: 9, faults: 1, succeeded: 50 + s })],
  ["reads an upload slowly", "healthy after 1 s", (s) => ({ unread: 99 - s })],
  ["streams without reading", "healthy after 1 s", (s) => ({ unread: 9, sentBytes: s })],
  ["failed two calls earlier", "healthy after 5 s", () => ({ faults: 2 })],
  ["reads nothing", "failing after 5 s", () => ({ unread: 9 })],
  ["fails each of its rare calls", "failing after 5 s", (s) => ({ faults: s < 3 ? 1 : 2 })],
  ["has begun to fail", "failing after 0 s", () => ({ succeeded: 80, faults: 20 })],
  ["denies its clients", "failing after 0 s", () => ({ rejected: 5 })],
])("an app that %s is %s", (_, verdict, report) => {
  expect(decide(report)).toBe(verdict);
});

test("denials that the drained endpoint shares do not count", () => {
  expect(decide((s) => ({ succeeded: 50 + s, rejected: 50 }), 50)).toBe("healthy after 1 s");
});

test("long polls that wait at the drained endpoint too are no hang", () => {
  expect(decide(() => ({ succeeded: 0, waitSeconds: 9 }), 0, 3_000)).toBe("healthy after 0 s");
});
