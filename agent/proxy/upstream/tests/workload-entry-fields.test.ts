// Tests the fields shared by WorkloadEntries and a ServiceEntry's endpoints: where connections go
// with and without each.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";

const ADDRESSES = ["192.0.2.1", "192.0.2.2"] as const;
const PORTS = [5000, 6000] as const;

/**
 * Sends 40 connections from a caller in us/a. Returns each target that got more than a tenth, such
 * as `1:5000` for port 5000 of the first address.
 */
function targetsOf(
  first: string,
  how: "endpoints" | "WorkloadEntry",
  nearest = "topology.istio.io/network",
): string {
  const [one, two] = [`{ address: ${ADDRESSES[0]}, labels: { app: out }${first} }`, ADDRESSES[1]];
  const second = `{ address: ${two}, labels: { app: out }, locality: eu/b, network: far }`;
  const entries = [one, second].map(
    (spec, i) => `---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: { name: out-${i} }
spec: ${spec}
`,
  );
  const found =
    how === "endpoints"
      ? `endpoints: [${one}, ${second}]`
      : "workloadSelector: { labels: { app: out } }";
  const mesh = new DocumentMesh(
    `apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: out }
spec:
  hosts: [out.example]
  resolution: STATIC
  ports: [{ number: 5000, name: tcp, protocol: TCP }]
  ${found}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: out }
spec:
  host: out.example
  trafficPolicy:
    outlierDetection: {}
    loadBalancer: { simple: ROUND_ROBIN, localityLbSetting: { failoverPriority: [${nearest}] } }
${how === "endpoints" ? "" : entries.join("")}`,
    { callerLabels: "app: client, istio-locality: us.a, topology.istio.io/network: near" },
  );
  const seen = new Map<string, number>();
  for (const [i, address] of ADDRESSES.entries())
    for (const port of PORTS)
      mesh.fabric.host(address).listen(port, (stream) => {
        new TextEnd().attach(stream);
        seen.set(`${i + 1}:${port}`, (seen.get(`${i + 1}:${port}`) ?? 0) + 1);
      });
  for (let i = 0; i < 40; i++) {
    mesh.dial("out.example", 5000).send("hello");
    mesh.clock.pass(5);
  }
  return [...seen]
    .filter(([, count]) => count > 4)
    .map(([target]) => target)
    .sort()
    .join(" ");
}

for (const how of ["endpoints", "WorkloadEntry"] as const)
  test(`${how}: ports, weight, locality and network decide where connections go`, () => {
    for (const [first, expected] of [
      ["", "1:5000 2:5000"],
      [", ports: { tcp: 6000 }", "1:6000 2:5000"],
      [", weight: 50", "1:5000"],
      [", network: near", "1:5000"],
    ] as const)
      expect([first, targetsOf(first, how)]).toEqual([first, expected]);
    const region = "topology.kubernetes.io/region";
    expect(targetsOf("", how, region)).toBe("1:5000 2:5000");
    expect(targetsOf(", locality: us/a", how, region)).toBe("1:5000");
  });
