// Tests validation and expansion of the trace URL template.
import { expect, test } from "bun:test";
import { type Finding, readMetadata } from "./metadata.ts";
import { TRACE_URL, traceUrlOf } from "./trace-url.ts";

const ID = "0af7651916cd43dd8448eb211c80319c";

function problemsOf(template: string, kind: "MeshConfig" | "Telemetry" = "MeshConfig"): string[] {
  const findings: Finding[] = [];
  const annotations = { [TRACE_URL]: template };
  readMetadata({ name: "mesh", namespace: "istio-system", annotations }, kind, findings);
  return findings.map(({ path, severity }) => `${severity} ${path.at(-1)}`);
}

test.each([
  "https://example.com/jaeger/trace/{traceId}",
  'http://[::1]:3000/explore?left={"queries":[{"query":"{traceId}"}]}',
])("%s is a trace URL, in the MeshConfig only", (template) => {
  expect(problemsOf(template)).toEqual([]);
  expect(traceUrlOf(template, ID)).toBe(template.replace("{traceId}", ID));
  expect(problemsOf(template, "Telemetry")).toEqual([`error ${TRACE_URL}`]);
});

test.each([
  "javascript:alert(1)//https://example.com/{traceId}",
  "data:text/html,{traceId}",
  "//example.com/{traceId}",
  " https://example.com/{traceId}",
  "https://user:password@example.com/{traceId}",
  "https://{traceId}.example.com/",
  "https://example.com:99999/{traceId}",
  "https://example.com/trace/",
])("%s is refused, and gives no link if an older server stored it", (template) => {
  expect(problemsOf(template)).toEqual([`error ${TRACE_URL}`]);
  expect(traceUrlOf(template, ID)).toBeUndefined();
});

test("only a valid trace id reaches a link", () => {
  for (const id of [undefined, "0".repeat(32), "../../logout", `${ID}/x`])
    expect(traceUrlOf("https://example.com/{traceId}", id)).toBeUndefined();
});
