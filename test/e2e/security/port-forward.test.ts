// Tests `meshctl port-forward` and the examples of its page. The person is on c, the gateway on a, and
// the apps on b.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { addAccessGateway, type Forward, Laptop, pageExamples } from "#test/e2e/support/laptop.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";
import { CLIENT } from "#test/support/security/login-issuer.ts";
import { configureSquid, PROXY_LOGIN } from "#test/support/security/squid.ts";
import { testCa } from "#test/support/security/test-pki.ts";

const can = await canRun("port-forward");
const meshTest = test.skipIf(!can);

const STRICT = `
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: { name: default, namespace: istio-system }
spec: { mtls: { mode: STRICT } }`;
const policy = (name: string, spec: string, metadata = ""): string => `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: ${name}, ${metadata} }
spec: { selector: { matchLabels: { app: backend } }, ${spec} }`;
const naming = (...principals: string[]): string =>
  `{ from: [{ source: { principals: ${JSON.stringify(principals)} } }] }`;
const allow = (name: string, ...principals: string[]) =>
  mesh.apply(policy(name, `rules: [${naming(...principals)}]`));
const remove = (name: string) =>
  mesh.meshctl("delete", "AuthorizationPolicy", name, "--yes", "--wait", "--now");

let mesh: Mesh;
let ann: Laptop;
let client: readonly string[];
/** Ann's ports: echo, banner, counter and HTTP. */
let raw: Forward;
let web: Forward;

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  await addAccessGateway(mesh);
  await mesh.apply(STRICT);
  client = ["node", await mesh.hosts.nodeProgram(resolve("test/e2e/programs/tcp-client.ts"))];
  ann = await new Laptop(mesh, "ann").logIn("ann");
});
afterAll(() => mesh?.down());

const talk = async (port: number | undefined, ...args: string[]): Promise<string> =>
  (await ann.run([...client, `${port}`, ...args])).stdout.replace(/ \d+\n$/, "");
const curl = async (...args: string[]): Promise<string> =>
  (await ann.run(["curl", "-s", "-m", "10", "-w", " %{http_code}", ...args])).stdout;

/** Opens a connection. The result resolves to how and when it ends. */
async function hold({ ports }: Forward): Promise<() => Promise<{ how: string; atMs: number }>> {
  const { output } = ann.spawn([...client, `${ports[0]}`, "hold"]);
  await eventually("the connection opens", () => output().includes("open"));
  return async () => {
    const [, how = "", at] = await eventually(
      "the connection ends",
      () => /^(\w+) (\d+)$/m.exec(output()) ?? undefined,
      15_000,
    );
    return { how, atMs: Number(at) };
  };
}

interface TunnelRecord {
  readonly user: string;
  readonly action: string;
  readonly source: string;
  readonly details: Record<string, unknown>;
}
const auditRecords = (): TunnelRecord[] =>
  mesh
    .log("agent-b")
    .split("\n")
    .filter((line) => line.includes('"event":"port-forward"'))
    .map((line) => JSON.parse(line));

describe("a person who is not named", () => {
  meshTest("is denied without any policy, also as an admin", async () => {
    const { code, stderr } = await mesh.operate("port-forward", "raw", ":9000");
    expect(stderr).toContain(
      "user:admin may not connect to raw.default.mesh:9000: no ALLOW policy",
    );
    expect(code).toBe(1);
  });

  meshTest("is denied by policies that admit every workload, with an explanation", async () => {
    const everyone = `{}, ${naming("*")}, { from: [{ source: { ipBlocks: [0.0.0.0/0] } }] }`;
    await mesh.apply(policy("everyone", `rules: [${everyone}]`));
    for (const [service, port] of [
      ["raw", ":9000"],
      ["web", ":80"],
    ] as const) {
      const { code, stderr } = await ann.meshctl("port-forward", service, port);
      expect(stderr).toContain("not allowed by default/everyone");
      expect(code).toBe(1);
      const id = /decision ([\w-]+)/.exec(stderr)?.[1] ?? "";
      const { stdout } = await mesh.operate("explain", id);
      expect(stdout).toContain("user:ann");
      expect(stdout).toContain("no user or group by name");
    }
    await eventually("the denial has an audit record", () =>
      auditRecords().some(({ user, action }) => user === "ann" && action === "deny"),
    );
  });

  meshTest("cannot flood the audit log with its denials", async () => {
    const gus = await new Laptop(mesh, "gus").logIn("gus");
    await allow("gus", "user:gus");
    const { child, ports, output } = await gus.forward("raw", ":9000");
    await remove("gus");
    const startMs = Date.now();
    await curl(`http://127.0.0.1:${ports[0]}/[1-300]`);
    await eventually("the denials", () => output().split("may not connect").length > 300);
    child.kill();
    const records = auditRecords().filter(({ user }) => user === "gus").length;
    expect(records).toBeGreaterThan(0);
    expect(records).toBeLessThanOrEqual(21 + (Date.now() - startMs) / 1_000);
  });

  meshTest("reads nothing of the mesh", async () => {
    expect((await ann.meshctl("get", "workloads")).stderr).toContain("needs the role read");
    expect((await ann.meshctl("auth", "whoami")).stdout).toContain("port-forward");
  });
});

describe("a person who is named", () => {
  beforeAll(async () => {
    if (!can) return;
    await allow("ann", "user:ann");
    raw = await ann.forward("svc/raw", ":9000", ":9010", ":9020");
    web = await ann.forward("web", ":80", ":82");
  });

  meshTest("exchanges bytes, half-closes and greetings with a STRICT port", async () => {
    expect(await talk(raw.ports[0], "echo", "30000000")).toBe("end");
    expect(await talk(raw.ports[1], "say", "hello")).toBe(
      "220 ready\r\n250 hello\r\n221 bye\r\nend",
    );
    expect(await talk(raw.ports[2], "say", "12345")).toBe("5\nend");
  });

  meshTest("appears in the audit log with its bytes, in the graph and in a tap", async () => {
    const record = await eventually("the record", () =>
      auditRecords().find(({ details }) => details["receivedBytes"] === 30_000_000),
    );
    expect(record).toMatchObject({ source: "host/b", user: "ann", action: "disconnect" });
    expect(record.details).toMatchObject({
      workload: "default/backend",
      service: "raw.default.mesh",
      port: BACKEND.echo,
      sentBytes: 30_000_000,
    });
    const issued = await mesh.meshctl("auth", "audit", "--match", "port-forward from");
    expect(issued).toContain(`serial ${record.details["serial"]}`);
    const tap = mesh.operate("tap", "raw", "--from", "user:ann", "--count", "1");
    let isTapped = false;
    void tap.then(() => (isTapped = true));
    await eventually(
      "the tap ends",
      async () => (await talk(raw.ports[2], "say", "x")) && isTapped,
    );
    expect((await tap).stdout).toContain("user:ann");
    await eventually("the edge", async () => (await mesh.meshctl("edges")).includes("user:ann"));
    expect(
      await mesh.meshctl("explain", "--from", "user:ann", "--to", "raw", "--port", "9000"),
    ).toContain("default/ann allows it");
  });

  meshTest("cannot forge its identity on an HTTP port", async () => {
    const forged = ["-H", "x-forwarded-client-cert: URI=user:boss"];
    const reply = await curl(...forged, `http://localhost:${web.ports[0]}/`);
    expect(reply).toMatch(/"x-forwarded-client-cert":"By=[^;]+;URI=user:ann"/);
  });

  meshTest("listens only on loopback, and blocks a web page's request", async () => {
    const listeners = await ann.run(["ss", "-Hltn", `sport = :${web.ports[0]}`]);
    expect(listeners.stdout.match(/\S+(?=:\d+ )/g)?.sort()).toEqual(["127.0.0.1", "[::1]"]);
    const url = `http://127.0.0.1:${web.ports[0]}/from-a-page`;
    expect(await curl("-H", "sec-fetch-site: cross-site", url)).toBe(" 000");
    expect(web.output()).toContain("blocked a request from another site");
    expect(mesh.log("agent-b")).not.toContain("from-a-page");
  });

  meshTest("passes a reset on as a reset, in both directions", async () => {
    // The counter would reply to a FIN.
    const before = auditRecords().length;
    await talk(raw.ports[2], "abort");
    const record = await eventually("the record", () =>
      auditRecords()
        .slice(before)
        .find(({ details }) => details["receivedBytes"] === 1 && details["sentBytes"] === 0),
    );
    expect(record.details["port"]).toBe(BACKEND.counter);
    expect(await talk(raw.ports[1], "reply", "RESET")).toEndWith("reset");
  });

  meshTest(
    "loses a connection and a download when its grant expires, without a server",
    async () => {
      const bob = await new Laptop(mesh, "bob").logIn("bob");
      const incident = (atMs: number) =>
        mesh.apply(
          pageExamples()
            .incident.replace("app: db", "app: backend")
            .replace(/"2030.*"/, JSON.stringify(new Date(atMs))),
        );
      await incident(Date.now() + 3_600_000);
      const [tcp, http] = [await bob.forward("raw", ":9000"), await bob.forward("web", ":80")];
      const ended = await hold(tcp);
      const download = curl("-m", "30", `http://localhost:${http.ports[0]}/slow/25000`);
      const expiresAtMs = Date.now() + 4_000;
      await incident(expiresAtMs);
      mesh.signalServer("SIGSTOP");
      try {
        const { how, atMs } = await ended();
        expect(how).toBe("reset");
        expect(atMs).toBeGreaterThanOrEqual(expiresAtMs);
        expect(await download).toBe(" 000");
        await eventually("the reason", () =>
          tcp.output().includes("default/db-incident expired at"),
        );
        expect(await talk(tcp.ports[0], "say", "x")).toBe("reset");
      } finally {
        mesh.signalServer("SIGCONT");
      }
      await incident(Date.now() + 3_600_000);
      expect(await talk(tcp.ports[0], "say", "x")).toBe("xend");
      const again = await hold(tcp);
      await mesh.meshctl("auth", "operator", "revoke", "bob");
      expect((await again()).how).toBe("reset");
      await eventually("meshctl exits", () => tcp.child.exitCode === 1);
      expect(tcp.output()).toContain("unknown or revoked");
      expect(await mesh.meshctl("ca", "revocations")).toContain("user:bob");
      http.child.kill();
    },
  );

  meshTest("loses its connection with its token, without a server", async () => {
    const eve = await new Laptop(mesh, "eve").logIn("eve", ["--role", "read", "--ttl", "10s"]);
    await allow("eve", "user:eve");
    const ended = await hold(await eve.forward("raw", ":9000"));
    mesh.signalServer("SIGSTOP");
    expect((await ended().finally(() => mesh.signalServer("SIGCONT"))).how).toBe("reset");
  });

  meshTest("is admitted and denied by its groups at an OpenID provider", async () => {
    const provider = [process.execPath, resolve("test/e2e/programs/login-provider.ts")];
    const groups = [...Array.from({ length: 400 }, (_, i) => `team of project ${i}`), "dba"];
    const users = { dan: { email: "dan@example.com", email_verified: true, groups } };
    const args = ["serve", `https://${ADDRESS.c}:15010`, JSON.stringify(users)];
    mesh.hosts.spawn("c", [...provider, ...args], { uid: 0, log: "provider" });
    const issuer = await eventually(
      "the provider",
      () => /^http\S+/m.exec(mesh.log("provider"))?.[0],
    );
    const secret = `${mesh.hosts.directory}/client-secret`;
    writeFileSync(secret, CLIENT.secret, { mode: 0o600 });
    const settings = ["--issuer", issuer, "--client-id", CLIENT.id, "--client-secret-file", secret];
    await mesh.meshctl("auth", "oidc", "set", ...settings);
    await mesh.meshctl("auth", "oidc", "bind", "group:dba", "port-forward");
    const dan = new Laptop(mesh, "dan");
    const login = dan.spawnMeshctl(...dan.loginArgs(), "--oidc");
    const url = await eventually("the URL", () => /http:\S+/.exec(login.output())?.[0]);
    await mesh.hosts.run("c", [...provider, "browse", url, "dan"], { uid: 0 });
    await eventually("the login", () => login.child.exitCode === 0, 20_000);
    await mesh.apply(
      pageExamples().policy.replace("app: db", "app: backend").replace("5432", "9000"),
    );
    const forward = await dan.forward("raw", ":9000");
    expect((await dan.meshctl("port-forward", "raw", ":9010")).stderr).toContain("not allowed by");
    const from = ["--from", "user:oidc:dan@example.com", "--to", "raw", "--port", "9000"];
    expect(await mesh.meshctl("explain", ...from)).toContain("default/db allows it");
    const ended = await hold(forward);
    await mesh.apply(policy("no", `action: DENY, rules: [${naming("group:team of project 7")}]`));
    expect((await ended()).how).toBe("reset");
    await eventually("the reason", () => forward.output().includes("denied by default/no"));
    await remove("no");
    const again = await hold(forward);
    await mesh.meshctl("auth", "oidc", "unbind", "group:dba");
    expect((await again()).how).toBe("reset");
  });

  meshTest("needs only the gateway's port, through Squid", async () => {
    await mesh.apply(pageExamples().login);
    const directory = `${mesh.hosts.directory}/squid`;
    const at = { address: "127.0.0.1", port: 3128, tlsPort: 3129 };
    const squid = await configureSquid({ directory, ...at, companyCa: await testCa() });
    writeFileSync(`${directory}/hosts`, `${ADDRESS.a} mesh.example.com\n`);
    mesh.hosts.spawn("c", squid.command, { uid: UID.unmanaged, log: "squid" });
    await eventually("Squid listens", squid.isReady);
    const firewall = `table inet laptop { chain out { type filter hook output priority 0; meta skuid ${UID.outside} ip daddr != 127.0.0.1 drop; }; }`;
    const nft = ["ip", "netns", "exec", mesh.hosts.namespaceOf("c"), "nft"];
    await runOrThrow([...nft, firewall]);
    try {
      const env = {
        HTTPS_PROXY: `http://${PROXY_LOGIN}@127.0.0.1:3128`,
        NO_PROXY: "",
        no_proxy: "",
      };
      const fay = new Laptop(mesh, "fay", env);
      await fay.logIn("fay", undefined, "https://mesh.example.com:443");
      await allow("fay", "user:fay");
      const forward = await fay.forward("raw", ":9000");
      expect(await talk(forward.ports[0], "echo", "5000000")).toBe("end");
      forward.child.kill();
      await eventually("Squid's record", () =>
        squid.accessLog().includes(`CONNECT ${ADDRESS.a}:443`),
      );
    } finally {
      await runOrThrow([...nft, "delete table inet laptop"]);
    }
  });

  meshTest("follows a service's own probe to another host, without a server", async () => {
    const serve = (host: "a" | "b", port: number) => {
      const app = `net.createServer((s) => s.on("error", () => {}).on("data", () => s.write("${host}")))`;
      return mesh.hosts.spawn(host, ["node", "-e", `${app}.listen(${port})`], {
        uid: 5_432,
        log: "db",
      });
    };
    for (const host of ["a", "b"] as const) {
      await mesh.meshctl("host", "grant", "add", host, "default/db");
      serve(host, 7_000);
    }
    const role = serve("b", 7_001);
    await mesh.apply(`
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: pair }
spec:
  hosts: [a, b]
  serviceAccount: db
  process: { uid: 5432 }
  services:
    - name: primary
      ports: [{ port: 7000, protocol: TCP }]
      probe: { tcpSocket: { port: 7001 }, periodSeconds: 1, failureThreshold: 1 }
      closeConnectionsWhenUnready: true
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: primary }
spec: { targetRefs: [{ kind: Service, name: primary }], rules: [${naming("user:ann")}] }`);
    const forward = await ann.forward("primary", ":7000");
    expect(await talk(forward.ports[0], "say", "x")).toBe("bend");
    // The new agent process serves before its first probe has run.
    const upgrade = { isOver: false };
    const upgraded = mesh.upgrade("b").finally(() => (upgrade.isOver = true));
    const dials = `for i in 1 2 3 4 5 6 7 8 9; do exec 3<>/dev/tcp/127.0.0.1/${forward.ports[0]}; echo >&3; head -c1 <&3; done`;
    while (!upgrade.isOver)
      expect((await ann.run(["bash", "-c", dials])).stdout).toBe("b".repeat(9));
    expect((await upgraded).code).toBe(0);
    const ended = await hold(forward);
    mesh.signalServer("SIGSTOP");
    try {
      role.kill();
      expect((await ended()).how).toBe("reset");
      serve("a", 7_001);
      await eventually(
        "the other host replies",
        async () => {
          const reply = await talk(forward.ports[0], "say", "x");
          expect(reply).not.toStartWith("b");
          return reply === "aend";
        },
        30_000,
      );
    } finally {
      mesh.signalServer("SIGCONT");
    }
  });

  meshTest("reaches the endpoint that it chooses, also an unready one", async () => {
    const serve = (host: "a" | "b", port: number) => {
      const app = `net.createServer((s) => s.on("error", () => {}).on("data", () => s.write("${host}")))`;
      mesh.hosts.spawn(host, ["node", "-e", `${app}.listen(${port})`], { uid: 5_433, log: "shop" });
    };
    for (const host of ["a", "b"] as const) {
      await mesh.meshctl("host", "grant", "add", host, "default/shop");
      serve(host, 7_100);
    }
    serve("a", 7_101);
    await mesh.apply(`
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: shop, labels: { app: shop } }
spec:
  hosts: [a, b]
  serviceAccount: shop
  process: { uid: 5433 }
  probe: { tcpSocket: { port: 7101 }, periodSeconds: 1, failureThreshold: 1 }
  services:
    - { name: shop, ports: [{ port: 7100, protocol: TCP }] }
    - name: leader
      ports: [{ port: 7100, protocol: TCP }]
      probe: { tcpSocket: { port: 7101 }, periodSeconds: 1, failureThreshold: 1 }
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: shop }
spec: { selector: { matchLabels: { app: shop } }, rules: [${naming("user:ann")}] }`);
    const any = await ann.forward("shop", ":7100");
    await eventually("a is ready", async () => (await talk(any.ports[0], "say", "x")) === "aend");
    const chosen = await ann.forward("shop", ":7100", "--endpoint", "b");
    for (let i = 0; i < 3; i++) expect(await talk(chosen.ports[0], "say", "x")).toBe("bend");
    await eventually("the record", () =>
      auditRecords().some(({ details }) => details["workload"] === "default/shop"),
    );
    const role = await ann.meshctl("port-forward", "leader", ":7100", "--endpoint", "b");
    expect(role.stderr).toMatch(/host b: it is not ready.*without its own probe/s);
    expect(
      (await ann.meshctl("port-forward", "shop", ":7100", "--endpoint", "x")).stderr,
    ).toContain("one of a/shop:7100, b/shop:7100");
  });

  meshTest("admits the site that it names", async () => {
    const site = "https://login.example.com";
    const { ports, child } = await ann.forward("web", ":80", "--allow-origin", `${site}:443/`);
    const from = (origin: string) =>
      curl("-H", `origin: ${origin}`, `http://localhost:${ports[0]}/`);
    expect(await from(site)).toEndWith(" 200");
    expect(await from("https://other.example.com")).toBe(" 000");
    child.kill();
    const wrong = await ann.meshctl("port-forward", "web", ":80", "--allow-origin", `${site}/auth`);
    expect(wrong.stderr).toContain("is not an origin");
  });

  meshTest("connects again after its path to the gateway has silently died", async () => {
    expect(await talk(raw.ports[0], "say", "x")).toBe("xend");
    const sockets = await ann.run(["ss", "-Htn", "dport = :443"]);
    const ports = [...sockets.stdout.matchAll(new RegExp(`${ADDRESS.c}:(\\d+)`, "g"))];
    const rule = `tcp sport { ${ports.map(([, port]) => port)} } drop`;
    const firewall = `table inet sleep { chain out { type filter hook output priority 0; ${rule}; }; }`;
    await runOrThrow(["ip", "netns", "exec", mesh.hosts.namespaceOf("c"), "nft", firewall]);
    expect(await talk(raw.ports[0], "say", "y")).toBe("yend");
  });

  meshTest(
    "keeps its connection while the gateway briefly takes the destination for down",
    async () => {
      const { child, output } = ann.spawn([...client, `${raw.ports[0]}`, "hold"]);
      await eventually("the connection opens", () => output().includes("open"));
      const count = (text: string): number => mesh.log("agent-a").split(text).length;
      const [downs, ups] = [count("host is down"), count("host is up again")];
      const { pid } = await mesh.untilServing("b");
      process.kill(pid, "SIGSTOP");
      await eventually("b is down", () => count("host is down") > downs, 30_000).finally(() =>
        process.kill(pid, "SIGCONT"),
      );
      await eventually("b is up", () => count("host is up again") > ups, 30_000);
      expect(await talk(raw.ports[0], "say", "x")).toBe("xend");
      expect(output()).not.toContain("reset");
      child.kill();
    },
  );

  meshTest("keeps its connection in upgrades, and the old process still ends it", async () => {
    const ended = await hold(raw);
    for (const host of ["a", "b"] as const) expect((await mesh.upgrade(host)).code).toBe(0);
    expect(await talk(raw.ports[0], "say", "x")).toBe("xend");
    const removedMs = Date.now();
    await mesh.apply(policy("no", `action: DENY, rules: [${naming("user:*")}]`));
    const { how, atMs } = await ended();
    expect(how).toBe("reset");
    expect(atMs).toBeGreaterThan(removedMs);
    await eventually("the old process's record", () =>
      auditRecords().some(
        ({ user, details }) =>
          user === "ann" && details["reason"] === "denied by default/no" && "sentBytes" in details,
      ),
    );
  });
});
