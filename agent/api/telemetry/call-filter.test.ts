// Tests the documented access log filter expressions.
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { TRUST_DOMAIN_DEFAULT } from "../../../registry/main.ts";
import { recordedCall } from "../../base/format/logged-call.ts";
import { UNKNOWN_PARTY } from "../../observe/metrics/request-metrics.ts";
import { compileCallFilter } from "./call-filter.ts";

const from = (account: string) => ({
  downstream_peer_identity: `spiffe://${TRUST_DOMAIN_DEFAULT}/ns/shop/sa/${account}`,
});
const HTTP = { ...from("other"), path: "/", response_code: 200, duration: 1 };
const RECORDS = {
  web: { ...HTTP, ...from("web") },
  slow: { ...HTTP, duration: 501 },
  health: { ...HTTP, path: "/healthz?full" },
  failed: { ...HTTP, response_code: 500 },
  tcp: { duration: 1 },
};

function matchesOf(expression: string): string {
  const filter = compileCallFilter(expression);
  if (!filter.ok) return filter.error;
  const ends = { source: UNKNOWN_PARTY, destination: UNKNOWN_PARTY, service: { host: "a" } };
  const traffic = { ...ends, reporter: "destination", security: "mutual_tls" } as const;
  return Object.entries(RECORDS)
    .filter(([name, record]) => filter.value(recordedCall(traffic, name === "failed", record)))
    .map(([name]) => name)
    .join(" ");
}

test("each filter in docs/tasks/logs.md matches the calls that it promises, in a default mesh", () => {
  const page = readFileSync(`${import.meta.dir}/../../../docs/tasks/logs.md`, "utf8");
  const table = /^\| to log \|.*?\n\n/ms.exec(page)?.[0] ?? "";
  const rows = [...table.matchAll(/^\| (.+?) \| `(.+)` \|$/gm)];
  expect(
    rows.map(([, purpose, filter = ""]) => [purpose, matchesOf(filter.replaceAll("\\|", "|"))]),
  ).toEqual([
    ["all failures, also of TCP and gRPC", "failed"],
    ["server errors, and calls without a status", "failed tcp"],
    ["slow calls", "slow"],
    ["one caller", "web"],
    ["all but health checks", "web slow failed tcp"],
  ]);
});
