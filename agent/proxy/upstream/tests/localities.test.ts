// Tests locality-aware load balancing under each field of localityLbSetting. The caller is in
// us/a/1.
import { expect, test } from "bun:test";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";

const LOCALITIES = {
  "192.0.2.1": "us/a/1",
  "192.0.2.2": "us/a/2",
  "192.0.2.3": "us/b/1",
  "192.0.2.4": "eu/a/1",
  "192.0.2.5": "asia/a/1",
} as const;
const OUTLIER = "outlierDetection: { maxEjectionPercent: 100, consecutive5xxErrors: 1 }";
const NEAREST = `{ ${OUTLIER}, loadBalancer: { simple: ROUND_ROBIN } }`;

interface Changes {
  /** Labels of the caller. */
  readonly caller?: string;
  /** Addresses where nothing listens. */
  readonly dead?: readonly string[];
  readonly more?: (address: string) => string;
  /** Further documents. */
  readonly beside?: string;
}

/**
 * Sends 200 connections and returns each address's share in percent, such as `3:40 4:60`. Shares
 * are rounded by `nearest`, and those below 2 % are omitted.
 */
function sharesOf(
  policy: string,
  { caller, dead = [], more = () => "", beside = "" }: Changes = {},
): string {
  const labels = caller ?? "app: client, istio-locality: us.a.1";
  const endpoints = Object.entries(LOCALITIES).map(
    ([address, locality]) => `{ address: ${address}, locality: ${locality}${more(address)} }`,
  );
  const mesh = new DocumentMesh(
    `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: out }
spec:
  hosts: [out.example]
  resolution: STATIC
  ports: [{ number: 5000, name: tcp, protocol: TCP }]
  endpoints: [${endpoints}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: out }
spec: { host: out.example, trafficPolicy: ${policy} }
${beside}`,
    { callerLabels: labels },
  );
  const seen = new Map<string, number>();
  for (const address of Object.keys(LOCALITIES))
    if (!dead.includes(address))
      mesh.fabric.host(address).listen(5000, (stream) => {
        new TextEnd().attach(stream);
        seen.set(address, (seen.get(address) ?? 0) + 1);
      });
  const connect = (times: number): void => {
    for (let i = 0; i < times; i++) {
      mesh.dial("out.example", 5000).send("hello");
      mesh.clock.pass(5);
    }
  };
  connect(20); // Gets the dead endpoints ejected first.
  seen.clear();
  connect(200);
  expect(mesh.bugs).toEqual([]);
  return [...seen]
    .map(([address, count]) => [address.slice(-1), Math.round(count / 2)] as const)
    .filter(([, percent]) => percent > 1)
    .sort()
    .map(([address, percent]) => `${address}:${nearest(percent)}`)
    .join(" ");
}

const nearest = (percent: number): number =>
  [20, 30, 40, 50, 60, 100].reduce((best, one) =>
    Math.abs(one - percent) < Math.abs(best - percent) ? one : best,
  );

const ALL = "1:20 2:20 3:20 4:20 5:20";
const setting = (text: string): string =>
  `{ ${OUTLIER}, loadBalancer: { simple: ROUND_ROBIN, localityLbSetting: ${text} } }`;

test("outlierDetection alone prefers the nearest locality, and fails over to the next", () => {
  expect(sharesOf(NEAREST)).toBe("1:100");
  expect(sharesOf("{ loadBalancer: { simple: ROUND_ROBIN } }")).toBe(ALL);
  expect(sharesOf(setting("{ enabled: false }"))).toBe(ALL);
  expect(sharesOf(NEAREST, { caller: "app: client" })).toBe(ALL);
  expect(sharesOf(NEAREST, { dead: ["192.0.2.1"] })).toBe("2:100");
  expect(sharesOf(NEAREST, { dead: ["192.0.2.1", "192.0.2.2"] })).toBe("3:100");
  const gone = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];
  expect(sharesOf(NEAREST, { dead: gone })).toBe("4:50 5:50");
});

test("failover selects the next region", () => {
  const dead = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];
  expect(sharesOf(setting("{ failover: [{ from: us, to: eu }] }"), { dead })).toBe("4:100");
  expect(sharesOf(setting("{ failover: [{ from: eu, to: asia }] }"), { dead })).toBe("4:50 5:50");
});

test("distribute gives shares to the listed localities only, also without outlierDetection", () => {
  const by = (text: string): string =>
    sharesOf(
      `{ loadBalancer: { simple: ROUND_ROBIN, localityLbSetting: { distribute: [${text}] } } }`,
    );
  expect(by('{ from: "us/*", to: { "us/a/*": 60, "asia/a/1": 40 } }')).toBe("1:30 2:30 5:40");
  expect(by('{ from: "us/a/1", to: { "eu/*": 100 } }')).toBe("4:100");
  expect(by('{ from: "eu/*", to: { "eu/*": 100 } }')).toBe(ALL);
});

test("failoverPriority prefers endpoints that share the longest prefix of the listed labels", () => {
  const more = (address: string): string =>
    address === "192.0.2.5"
      ? ", network: near"
      : address === "192.0.2.4"
        ? ", labels: { rack: r1 }"
        : "";
  const by = (labels: string, caller: string): string =>
    sharesOf(setting(`{ failoverPriority: [${labels}] }`), { more, caller });
  const here = "app: client, topology.istio.io/network: near, rack: r1";
  expect(by("topology.istio.io/network, rack", here)).toBe("5:100");
  expect(by("rack, topology.istio.io/network", here)).toBe("4:100");
  expect(by("rack=r1", "app: client")).toBe("4:100");
});

test("with retryRemoteLocalities the third attempt leaves the locality that failed twice", () => {
  const near = [1, 2, 3, 4].map((n) => `192.0.2.${n}`);
  const remote = "192.0.2.5";
  const remoteTriesOf = (retries: string): number => {
    const endpoints = [...near, remote].map(
      (address) => `{ address: ${address}, locality: ${address === remote ? "eu/a/1" : "us/a/1"} }`,
    );
    const mesh = new DocumentMesh(
      `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: out }
spec:
  hosts: [out.example]
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }]
  endpoints: [${endpoints}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: out }
spec: { host: out.example, trafficPolicy: { outlierDetection: { consecutive5xxErrors: 1000 } } }
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: out }
spec:
  hosts: [out.example]
  http: [{ route: [{ destination: { host: out.example } }], retries: { attempts: 2, retryOn: 5xx, ${retries} } }]
`,
      { callerLabels: "app: client, istio-locality: us.a.1" },
    );
    let tries = 0;
    for (const address of [...near, remote])
      mesh.fabric.host(address).listen(80, (stream) => {
        const end = new TextEnd().attach(stream);
        end.onText = () => {
          if (address === remote) tries++;
          end.send("HTTP/1.1 500 no\r\ncontent-length: 0\r\n\r\n");
        };
      });
    for (let i = 0; i < 50; i++) {
      mesh.dial("out.example", 80).send("GET / HTTP/1.1\r\nhost: out.example\r\n\r\n");
      mesh.clock.pass(2_000);
    }
    expect(mesh.bugs).toEqual([]);
    return tries;
  };
  expect(remoteTriesOf("retryRemoteLocalities: true")).toBe(50);
  expect(remoteTriesOf("retryRemoteLocalities: true, retryIgnorePreviousHosts: false")).toBe(50);
  expect(remoteTriesOf("retryRemoteLocalities: false")).toBeLessThan(30);
  expect(remoteTriesOf("retryIgnorePreviousHosts: false")).toBe(0);
});

/** Declares further instances of the caller in these localities. The caller itself is in us/a. */
const callersIn = (...localities: readonly string[]): string => `---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: callers }
spec:
  hosts: [callers.example]
  resolution: STATIC
  ports: [{ number: 6000, name: tcp, protocol: TCP }]
  workloadSelector: { labels: { app: client } }
${localities
  .map(
    (locality, i) => `---
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: { name: caller-${i} }
spec: { address: 192.0.2.${100 + i}, labels: { app: client }, locality: ${locality} }
`,
  )
  .join("")}`;

test("zoneAwareLbSetting keeps traffic in the caller's zone as far as its capacity allows", () => {
  const by = (text: string, beside: string, changes: Changes = {}): string =>
    sharesOf(`{ ${OUTLIER}, loadBalancer: { simple: ROUND_ROBIN, zoneAwareLbSetting: ${text} } }`, {
      ...changes,
      beside,
    });
  const spread = callersIn("us/b/9");
  const crowded = callersIn("us/a/9", "us/a/9", "us/a/9", "us/a/9", "us/b/9", "eu/a/1");
  // Zone us/a has two of the region's three endpoints, and half of its callers or five of six.
  expect(by("{ minClusterSize: 3 }", spread)).toBe("1:50 2:50");
  expect(by("{ minClusterSize: 3 }", crowded)).toBe("1:40 2:40 3:20");
  expect(by("{ minClusterSize: 3 }", spread, { dead: ["192.0.2.1", "192.0.2.2"] })).toBe("3:100");
  // Without enough endpoints or known callers, only the region counts.
  expect(by("{}", spread)).toBe("1:30 2:30 3:30");
  expect(by("{ minClusterSize: 4 }", spread)).toBe("1:30 2:30 3:30");
  expect(by("{ minClusterSize: 3 }", "")).toBe("1:30 2:30 3:30");
  expect(by("{ enabled: false }", spread)).toBe(ALL);
  const dead = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];
  expect(by("{ failover: [{ from: us, to: eu }] }", spread, { dead })).toBe("4:100");
  expect(by("{}", spread, { dead })).toBe("4:50 5:50");
  const more = (address: string): string =>
    address.endsWith("4") || address.endsWith("1") ? ", labels: { rack: r1 }" : "";
  expect(by('{ failoverPriority: ["rack=r1"] }', spread, { more })).toBe("1:50 4:50");
});

test("a backup takes no overflow, only the traffic that no other endpoint can take", () => {
  const more = (address: string): string =>
    address === "192.0.2.1" ? ', labels: { ironmesh.dev/backup: "true" }' : "";
  const others = Object.keys(LOCALITIES).slice(1);
  const anywhere = setting("{ enabled: false }");
  expect(sharesOf(NEAREST, { more })).toBe("2:100");
  expect(sharesOf(anywhere, { more, dead: others.slice(1) })).toBe("2:100");
  expect(sharesOf(anywhere, { more, dead: others })).toBe("1:100");
});
