// Tests which changes lose a protection, on the resources alone.
import { describe, expect, test } from "bun:test";
import { GATEWAY_WORKLOAD } from "#test/support/gateway/gateway-mesh.ts";
import {
  ANN,
  APP,
  allow,
  BOTH,
  DB,
  deny,
  from,
  networking,
  own,
  reviewOf,
  STRICT,
  security,
} from "#test/support/policy/reviewed-change.ts";

async function lost(
  before: readonly string[],
  after: readonly string[],
  hosts?: Parameters<typeof reviewOf>[2],
) {
  const { opened = [], weakened = [] } = await reviewOf(before, after, hosts);
  return [
    ...opened.map(({ workload }) => `opens ${workload}`),
    ...weakened.map(({ protection, subject }) => `${protection} from ${subject}`),
  ];
}

describe("hosts", () => {
  const policies = [STRICT, allow(from(ANN))];
  const onlyVm1 = DB.replace(", vm2", "");

  test("a host that leaves a Workload loses its protections", async () => {
    expect(await lost([DB, ...policies], [onlyVm1, ...policies])).toEqual([
      "STRICT mTLS from port 80 of workload default/db on vm2",
      "an ALLOW policy from port 80 of workload default/db on vm2",
    ]);
  });

  test("a new host, a new name and a move to an equal Workload lose nothing", async () => {
    const second = DB.replace("name: db,", "name: db2,").replace("vm1, ", "");
    for (const after of [
      [DB.replace("vm2", "vm2, vm3")],
      [DB.replace("name: db,", "name: x,")],
      [onlyVm1, second],
    ])
      expect(await lost([DB, ...policies], [...after, ...policies])).toEqual([]);
  });

  test("a narrower hostSelector loses the hosts that it no longer selects", async () => {
    const on = (labels: string) =>
      DB.replace("hosts: [vm1, vm2]", `hostSelector: {matchLabels: {${labels}}}`);
    const hosts = { vm1: { role: "db", zone: "a" }, vm2: { role: "db" } };
    expect(await lost([on("role: db"), STRICT], [on("zone: a"), STRICT], hosts)).toEqual([
      "STRICT mTLS from port 80 of workload default/db on vm2",
    ]);
  });

  test("tasks lose the policies of a label that is no longer copied", async () => {
    const rule = own(
      "TaskWorkload",
      "api",
      "source: mesos, mesos: {principal: m, app: /api}, serviceAccount: api, copyLabels: [app], services: [{name: api, ports: [{port: 80, taskPort: http}]}]",
    );
    const task = {
      source: "mesos",
      id: "1",
      node: "n",
      address: "10.0.0.1",
      facts: { principal: "m", app: "/api" },
      labels: { app: "db" },
      isReady: true,
      ports: [{ name: "http", port: 31000 }],
      cgroups: ["mesos/1"],
    };
    const hosts = [{ name: "vm1", addresses: ["10.0.0.1"], serviceAccounts: ["default/api"] }];
    const after = [rule.replace("[app]", "[tier]"), STRICT];
    const { weakened } = await reviewOf([rule, STRICT], after, {}, { hosts, tasks: [task] });
    expect(weakened).toEqual([
      { subject: "some tasks of workload default/api", protection: "STRICT mTLS" },
    ]);
  });

  test("a UDP port leaves the mesh although its TCP twin stays", async () => {
    const both = DB.replace("HTTP}", "HTTP, name: a}, {port: 80, protocol: UDP, name: b}");
    expect(await lost([both, STRICT], [DB, STRICT])).toHaveLength(1);
  });

  test("a port that only a Sidecar declares leaves the mesh with it", async () => {
    const sidecar = networking(
      "Sidecar",
      "s",
      "workloadSelector: {labels: {app: db}}, ingress: [{port: {number: 81, protocol: TCP}, defaultEndpoint: '0.0.0.0:81'}]",
    );
    expect(await lost([DB, STRICT, sidecar], [DB, STRICT])).toEqual([
      "STRICT mTLS from port 81 of workload default/db",
    ]);
  });
});

describe("ALLOW rules", () => {
  const GET = "methods: [GET]";
  test.each([
    [[from(ANN)], [from('principals: ["*"]')]],
    [[from(ANN)], [from('principals: ["cluster.local/ns/default/*"]')]],
    [[from(ANN)], [from("namespaces: [default]")]],
    [[from(ANN)], [from(ANN), from("ipBlocks: [10.0.0.0/8]")]],
    [[from(ANN)], [from("notServiceAccounts: [x]")]],
    [[from(ANN)], [from(ANN), "{to: [{operation: {paths: [/health]}}]}"]],
    [[from(ANN, GET)], [from(ANN)]],
    [[from(ANN, GET)], [from("serviceAccounts: [ann]")]],
    [[from(ANN, GET)], [from(ANN, GET), from(ANN)]],
    [[from(ANN, 'paths: ["/a/b/*"]')], [from(ANN, 'paths: ["/a/*"]')]],
    [[from(ANN, "notPaths: [/a, /b]")], [from(ANN, "notPaths: [/a]")]],
    [
      [from(ANN, GET), from(ANN, "methods: [PUT], paths: [/a]")],
      [from(ANN, GET), from(ANN, "methods: [PUT]")],
    ],
    [[from(`${ANN}, ipBlocks: [10.0.0.0/24]`)], [from(`${ANN}, ipBlocks: [10.0.0.0/8]`)]],
    [[from(`${ANN}, requestPrincipals: [a/x]`)], [from(`${ANN}, requestPrincipals: ["*"]`)]],
  ])("%j to %j is wider", async (before, after) => {
    const [loss] = await lost([DB, allow(...before)], [DB, allow(...after)]);
    expect(loss).toStartWith(
      "a restriction of its ALLOW policies from port 80 of workload default/db",
    );
  });

  test.each([
    [[from(ANN)], [from(BOTH)]],
    [[from(ANN, GET)], [from(ANN, GET), from("serviceAccounts: [bob]")]],
    [[from(ANN)], [from("serviceAccounts: [ann]")]],
    [[from(ANN)], [from(ANN, GET)]],
    [[from(ANN, GET)], [from(BOTH, "methods: [GET, PUT]")]],
    [[from(ANN, 'paths: ["/a/*"]')], [from(ANN, 'paths: ["/a/*", "/b/*"]')]],
    [[from('principals: ["*"]')], [from("namespaces: [default]")]],
    [[from("ipBlocks: [10.0.0.0/8]")], [from("ipBlocks: [10.1.0.0/16]")]],
    [["{}"], [from('principals: ["*"]')]],
  ])("%j to %j is no loss", async (before, after) => {
    expect(await lost([DB, allow(...before)], [DB, allow(...after)])).toEqual([]);
  });

  test("a DENY may exempt one more named client, but no wildcard", async () => {
    const except = (names: string) => [DB, deny(from(`notServiceAccounts: [${names}]`))];
    expect(await lost(except("ann"), except("ann, bob"))).toEqual([]);
    expect(await lost(except("ann"), [DB, deny(from('notPrincipals: ["*"]'))])).toHaveLength(1);
  });

  test("a user's grant loses its expiry", async () => {
    const grant = allow(from("principals: ['user:ann']"));
    const until = (year: number) =>
      grant.replace(
        "name: a",
        `name: a, annotations: {ironmesh.dev/expires: "${year}-01-01T00:00:00Z"}`,
      );
    expect(await lost([DB, until(2030)], [DB, grant])).toHaveLength(1);
    expect(await lost([DB, until(2030)], [DB, until(2031)])).toEqual([]);
  });

  test.each([
    [DB.replace("process", "address: loopback, process")],
    [
      `${DB}\n---\n${networking("Sidecar", "s", "workloadSelector: {labels: {app: db}}, ingress: [{port: {number: 80}, defaultEndpoint: '127.0.0.1:81'}]")}`,
    ],
  ])("a first rule without names opens a port on loopback: %#", async (app) => {
    for (const rule of ["{}", from('principals: ["*"]')]) {
      expect((await lost([app], [app, allow(rule)]))[0]).toStartWith("the restriction to loopback");
      expect(await lost([], [app, allow(rule)])).toHaveLength(1);
    }
    expect(await lost([app], [app, allow(from(ANN))])).toEqual([]);
    expect(await lost([], [app])).toEqual([]);
    expect((await lost([app, STRICT], [DB, STRICT]))[0]).toStartWith("the restriction to loopback");
    const wide = [STRICT, allow(from('principals: ["*"]'))];
    expect((await lost([app, ...wide], [DB, ...wide]))[0]).toContain("its hosts' firewalls");
  });

  test("a first rule for all members lifts the hosts' firewalls", async () => {
    const wide = [
      'principals: ["*"]',
      'principals: ["mesh.local/*"]',
      'principals: [mesh.local/ns/a/sa/b, "mesh.local/ns/*"]',
      'namespaces: ["a*"]',
      "notNamespaces: [a]",
      "ipBlocks: [0.0.0.0/0]",
    ];
    for (const rule of ["{}", ...wide.map((one) => from(one))])
      expect((await lost([DB], [DB, allow(rule)]))[0]).toContain("its hosts' firewalls");
    for (const source of [
      ANN,
      'principals: ["mesh.local/ns/a/*"]',
      "namespaces: [a]",
      "ipBlocks: [10.0.0.0/8]",
      'notPrincipals: ["*"]',
    ])
      expect(await lost([DB], [DB, allow(from(source))])).toEqual([]);
  });

  test.each([
    ["a new Workload", []],
    ["a new host", [DB.replace(", vm2", "")]],
    ["a new port", [DB.replace(/, services.*\]/, "")]],
  ])("a rule for all members lifts the firewall of %s", async (_, before) => {
    const [wide, named] = [allow(from('principals: ["*"]')), allow(from(ANN))];
    expect(await lost([...before, wide], [DB, wide])).toEqual([
      expect.stringContaining("its hosts' firewalls"),
    ]);
    expect(await lost([...before, named], [DB, named])).toEqual([]);
  });

  test("the end of DISABLE admits the members that no rule names", async () => {
    const enabling = (...policies: string[]) =>
      lost([DB, STRICT.replace("STRICT", "DISABLE"), ...policies], [DB, STRICT, ...policies]);
    expect(await enabling(allow(from('principals: ["*"]')))).toHaveLength(1);
    expect(await enabling(deny(from("notNamespaces: [a]")))).toHaveLength(1);
    expect(await enabling(allow(from(ANN)))).toEqual([]);
    expect(await enabling()).toEqual([]);
  });
});

test.each([
  ["audiences: [x]", "forwardOriginalToken: true", 1],
  ["audiences: [x]", "audiences: [x, y]", 1],
  ["audiences: [x]", "audiences: [x], jwksUri: 'https://b.test/keys'", 1],
  ["audiences: [x]", "audiences: [x]}, {issuer: 'https://b.test'", 1],
  ["audiences: [x]", "audiences: [x], fromHeaders: [{name: x-token}]", 1],
  ["audiences: [x, y]", "audiences: [x], timeout: 1s", 0],
  ["timeout: 1s", "audiences: [x]", 0],
])("a JWT rule from %p to %p has %d losses", async (old, now, count) => {
  const mesh = (rule: string) => [
    DB,
    security(
      "RequestAuthentication",
      "r",
      `${APP}, jwtRules: [{issuer: 'https://a.test', ${rule}}]`,
    ),
  ];
  expect(await lost(mesh(old), mesh(now))).toHaveLength(count);
});

test("the code of a plug-in that decides access cannot be compared", async () => {
  const mesh = (phase: string, value: number) => [
    DB,
    `{apiVersion: extensions.istio.io/v1alpha1, kind: WasmPlugin, metadata: {name: p}, spec: {${APP}, url: "file:///a.wasm", phase: ${phase}, pluginConfig: {a: ${value}}}}`,
  ];
  expect(await lost(mesh("AUTHZ", 1), mesh("AUTHZ", 2))).toHaveLength(1);
  expect(await lost(mesh("STATS", 1), mesh("STATS", 2))).toEqual([]);
});

describe("TLS origination", () => {
  const entry = networking(
    "ServiceEntry",
    "api",
    "hosts: [api.test], resolution: DNS, ports: [{number: 80, name: http, protocol: HTTP}]",
  );
  const rule = (name: string, spec: string) =>
    networking("DestinationRule", name, `host: api.test, ${spec}`);
  const tls = rule("a", "trafficPolicy: {tls: {mode: SIMPLE}}");
  const POOL = "trafficPolicy: {loadBalancer: {simple: RANDOM}}";

  test.each([
    [[entry, tls, rule("b", `exportTo: ["*"], ${POOL}`)]],
    [[entry, tls, rule("b", `exportTo: [shop], ${POOL}`)]],
    [[entry, tls, rule("b, namespace: team", POOL)]],
    [[entry, tls, rule("b", `workloadSelector: {matchLabels: {app: db}}, ${POOL}`)]],
    [
      [
        entry,
        tls.replace(
          "tls:",
          "portLevelSettings: [{port: {number: 80}, loadBalancer: {simple: RANDOM}}], tls:",
        ),
      ],
    ],
    [[entry, tls.replace("host:", "exportTo: [.], host:")]],
    [[tls]],
  ])("is lost in %j", async (after) => {
    expect(await lost([entry, tls], after)).toEqual(["TLS origination from calls to api.test"]);
  });

  describe("at one port", () => {
    const both = entry.replace("HTTP}", "HTTP}, {number: 443, name: tls, protocol: HTTP}");
    const at443 = rule(
      "a",
      "trafficPolicy: {portLevelSettings: [{port: {number: 443}, tls: {mode: SIMPLE}}]}",
    );
    const istio = (port: number, more = "", host = "api.test") =>
      networking(
        "VirtualService",
        "v",
        `hosts: [api.test], ${more}http: [{route: [{destination: {host: ${host}, port: {number: ${port}}}}]}]`,
      );
    const attached = (port: number) =>
      `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: r}, spec: {parentRefs: [{group: networking.istio.io, kind: ServiceEntry, name: api}], rules: [{backendRefs: [{group: networking.istio.io, kind: Hostname, name: api.test, port: ${port}}]}]}}`;
    const moved = (before: string[], after: string[]) =>
      lost([DB, both, at443, ...before], [DB, both, at443, ...after]);

    test.each([
      [[istio(443)], [istio(80)]],
      [[istio(443)], []],
      [[], [istio(80)]],
      [[istio(443)], [istio(443, "exportTo: [.], ")]],
      [[istio(443, "gateways: [egress], ")], [istio(80, "gateways: [egress], ")]],
      [[attached(443)], [attached(80)]],
    ])("is lost if a route moves calls to another: %#", async (before, after) => {
      expect(await moved(before, after)).toEqual(["TLS origination from calls to api.test"]);
    });

    test.each([
      [[], [istio(443)]],
      [[istio(443)], [attached(443)]],
      [[istio(443)], [istio(80, "", "db")]],
      [[istio(443, "gateways: [egress], ")], []],
    ])("stays if the calls stay encrypted, or end: %#", async (before, after) => {
      expect(await moved(before, after)).toEqual([]);
    });
  });

  test("mTLS is lost if a route moves a service's calls to a plaintext entry", async () => {
    const route = networking(
      "VirtualService",
      "v",
      "hosts: [db], tcp: [{route: [{destination: {host: api.test, port: {number: 80}}}]}]",
    );
    expect(await lost([DB, entry], [DB, entry, route])).toEqual([
      "mTLS from calls to db.default.mesh",
    ]);
    expect(await lost([DB, entry, tls], [DB, entry, tls, route])).toEqual([]);
  });

  test("stays with a renamed rule, and with a second one that merges", async () => {
    expect(await lost([entry, tls], [entry, tls.replace("name: a", "name: c")])).toEqual([]);
    expect(await lost([entry, tls], [entry, tls, rule("b", "subsets: [{name: v1}]")])).toEqual([]);
  });
});

test.each([
  ["./a.test", "./a.test, ./b.test, '*/c.test'", 0],
  ["'*/*'", "'shop/*'", 0],
  ["'./*'", "'default/*', './*.test'", 0],
  ["./a.test", "'*/*'", 1],
  ["./a.test", "./a.test, 'shop/*'", 1],
  ["'./*.a.test'", "'./*.test'", 1],
  ["'*/*', '~shop/*'", "'*/*'", 1],
])("under REGISTRY_ONLY, importing %p and then %p has %d losses", async (old, now, count) => {
  const importing = (hosts: string) => [
    DB,
    networking(
      "Sidecar",
      "s",
      `workloadSelector: {labels: {app: db}}, outboundTrafficPolicy: {}, egress: [{hosts: [${hosts}]}]`,
    ),
  ];
  expect(await lost(importing(old), importing(now))).toEqual(
    Array(count).fill("a Sidecar's list of hosts from workload default/db"),
  );
});

test("a first route lets anonymous clients reach an app that required mTLS", async () => {
  const gateway = networking(
    "Gateway",
    "g",
    'selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: a, protocol: HTTP}, hosts: ["*"]}]',
  );
  const route = networking(
    "VirtualService",
    "v",
    "hosts: [a.test], gateways: [g], http: [{route: [{destination: {host: db}}]}]",
  );
  const publish = (...policies: string[]) => {
    const mesh = [GATEWAY_WORKLOAD, gateway, DB, ...policies];
    return lost(mesh, [...mesh, route]);
  };
  expect(await publish(STRICT)).toEqual([
    expect.stringContaining("the app's restriction of its clients"),
  ]);
  expect(await publish()).toEqual([]);
  expect(await publish(allow(from(ANN)))).toEqual([]);
});

/** Each Gateway is `NAME HOST MODE [SELECTOR]`. */
const listeners = (gateways: string) => [
  GATEWAY_WORKLOAD,
  ...gateways.split(", ").map((gateway) => {
    const [name = "", host, mode, selector = "ingressgateway"] = gateway.split(" ");
    const server = `{port: {number: 443, name: a, protocol: HTTPS}, hosts: ["${host}"], tls: {mode: ${mode}, credentialName: a}}`;
    return networking("Gateway", name, `selector: {istio: ${selector}}, servers: [${server}]`);
  }),
];

test.each([
  ["a * MUTUAL, b * SIMPLE other", "a * SIMPLE, b * SIMPLE other", 1],
  ["a * MUTUAL, b * MUTUAL other", "a * SIMPLE, b * MUTUAL other", 1],
  ["a x.org MUTUAL", "renamed *.org SIMPLE", 1],
  ["a *.org MUTUAL", "a x.org SIMPLE", 1],
  ["a x.org MUTUAL, b * SIMPLE", "b * SIMPLE", 1],
  ["a * MUTUAL, b * SIMPLE", "b * SIMPLE", 1],
  ["a x.org MUTUAL", "a x.org MUTUAL, b * SIMPLE", 0],
  ["a * MUTUAL", "a * MUTUAL, b * SIMPLE other", 0],
  ["a x.org MUTUAL", "renamed * MUTUAL", 0],
  ["a x.org MUTUAL, b y.org SIMPLE", "b y.org SIMPLE", 0],
])("from %p to %p, %d names lose client certificates", async (before, after, count) => {
  expect(await lost(listeners(before), listeners(after))).toHaveLength(count);
});

describe("an HTTPRoute's ExternalAuth filter", () => {
  const resource = (kind: string, spec: string) =>
    `{apiVersion: gateway.networking.k8s.io/v1, kind: ${kind}, metadata: {name: public}, spec: {${spec}}}`;
  const gateway = resource(
    "Gateway",
    "gatewayClassName: ironmesh, listeners: [{name: http, port: 80, protocol: HTTP}]",
  );
  const filter = (name: string) =>
    `{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: ${name}, port: 80}}}`;
  const rule = (path: string, authorizer?: string) =>
    `{matches: [{path: {value: ${path}}}], ${authorizer ? `filters: [${filter(authorizer)}], ` : ""}backendRefs: [{name: db, port: 80}]}`;
  const mesh = (rules: string[]) => [
    DB,
    GATEWAY_WORKLOAD,
    gateway,
    resource("HTTPRoute", `parentRefs: [{name: public}], rules: [${rules}]`),
  ];
  const checked = rule("/admin", "auth");

  test.each([
    ["it is removed", [rule("/"), rule("/admin")], true],
    ["its rule is removed, and a wider one remains", [rule("/")], true],
    ["it covers fewer paths", [rule("/"), rule("/admin/users", "auth")], true],
    ["a new rule takes some of its paths", [rule("/"), checked, rule("/admin/x")], true],
    ["it asks another service", [rule("/"), rule("/admin", "other")], true],
    ["it moves to the wider rule", [rule("/", "auth")], false],
    ["another rule is added", [rule("/"), checked, rule("/shop")], false],
    ["its paths get no route", [rule("/shop")], false],
  ])("when %s", async (_, after, isLost) => {
    const losses = await lost(mesh([rule("/"), checked]), mesh(after));
    expect(losses.some((one) => one.startsWith("an ExternalAuth filter"))).toBe(isLost);
  });
});
