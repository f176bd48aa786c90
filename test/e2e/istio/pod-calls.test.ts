// The less common ways in which a VM calls pods, and pods that fail without notice. For the large tier.
// LAB_RUNTIME=deno runs the agents and the config server under Deno.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { describeOnPlatforms, untilText } from "#test/e2e/support/platforms.ts";
import { ADDRESS } from "#test/support/hosts/hosts.ts";
import { ECHO_PORTS, FIRST_APP_PORT } from "#test/support/istio/echo-protocols.ts";
import { podObject } from "#test/support/istio/pod.ts";
import { untilReplies } from "./expectations.ts";
import { IstioLab, inShop, meshedModes } from "./lab.ts";

setDefaultTimeout(240_000);
const suite = await describeOnPlatforms("calls to Istio's pods");
const MODES = meshedModes().filter((mode) => mode !== "sidecar-hbone");
const APPS = [...MODES, "reviews"];
const BYTES = 8_000_000;
/** Sends BYTES, half-closes a TCP connection, and prints the length of the echo, which it reads slowly. */
const SLOW_READER = String.raw`
import socket, sys, threading, time
peer = socket.create_connection((sys.argv[1], int(sys.argv[2])), 60)
is_tcp = sys.argv[2] != "80"
if not is_tcp:
    peer.sendall(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
    assert b" 101 " in peer.recv(4096)
def send():
    peer.sendall(bytes(${BYTES}))
    if is_tcp: peer.shutdown(socket.SHUT_WR)
threading.Thread(target=send).start()
count = 0
while (is_tcp or count < ${BYTES}) and (chunk := peer.recv(65536)):
    count += chunk.count(0)
    time.sleep(0.01)
print(count)`;

const resource = (
  type: string,
  name: string,
  spec: object,
  labels: Record<string, string> = {},
) => {
  const [apiVersion = "", kind = ""] = type.split(" ");
  return { apiVersion, kind, metadata: { name, namespace: "shop", labels }, spec };
};

suite("a VM", () => {
  let lab: IstioLab;
  const curl = (...args: string[]) =>
    runOrThrow([...lab.enter("vm"), "curl", "-sSm10", ...args]).catch(String);
  const applyToMesh = (...documents: object[]) =>
    lab.mesh.apply(documents.map((document) => JSON.stringify(document)).join("\n---\n"));
  const addressOf = (app: string) => lab.cluster.pod(app).sandbox.address;
  const setLabels = (path: string, labels: object) =>
    lab.cluster.api.request(
      "PATCH",
      path,
      { metadata: { labels } },
      "application/merge-patch+json",
    );

  async function expectNoFailure(apps: readonly string[], during: () => Promise<unknown>) {
    const stop = await lab.startLoad("vm", apps.map(inShop), 100);
    await during();
    const outcomes = Object.entries(await stop());
    expect(outcomes.filter(([, counts]) => Object.keys(counts).join().includes("failed:"))).toEqual(
      [],
    );
  }

  beforeAll(async () => {
    lab = await IstioLab.up({ usesDeno: process.env["LAB_RUNTIME"] === "deno" });
    // The kernel redirects only connections that have a route, and the lab has no default route.
    await lab.mesh.hosts.run("a", ["ip", "route", "add", "10.96.0.0/16", "via", ADDRESS.c], {
      uid: 0,
    });
    await lab.connect();
    for (const app of APPS) await untilReplies(lab, "vm", inShop(app), new RegExp(`^${app}-`));
  });
  afterAll(() => lab?.down());

  test.each(APPS)("reaches %s by cluster IP and pod IP, and with any Host", async (app) => {
    const { spec } = await lab.cluster.api.request<{ spec: { clusterIP: string } }>(
      "GET",
      `/api/v1/namespaces/shop/services/${app}`,
    );
    await untilReplies(lab, "vm", spec.clusterIP, new RegExp(`^${app}-`));
    expect(await curl(`${addressOf(app)}:${FIRST_APP_PORT}`)).toStartWith(`${app}-`);
    expect(await curl(`${app}.shop.mesh`)).toStartWith(`${app}-`);
    expect(
      await curl("-Hhost: other.example", "-Hexpect: 100-continue", "-dx", inShop(app)),
    ).toEndWith("\nx");
    expect(await curl("--head", inShop(app))).toStartWith("HTTP/1.1 200");
  });

  test.each(APPS)("reads a WebSocket and a half-closed connection of %s slowly", async (app) => {
    for (const port of ["80", "9000"])
      expect(
        Number(
          await runOrThrow([
            ...lab.enter("vm"),
            "/usr/bin/python3",
            "-c",
            SLOW_READER,
            inShop(app),
            port,
          ]),
        ),
      ).toBe(BYTES);
  });

  test("reaches each pod of a headless service by its name", async () => {
    const ports = [{ name: "http", port: FIRST_APP_PORT }];
    const { spec: _, ...slice } = resource(
      "discovery.k8s.io/v1 EndpointSlice",
      "set",
      {},
      { "kubernetes.io/service-name": "set" },
    );
    const endpoints = MODES.map((mode) => ({ addresses: [addressOf(mode)], hostname: mode }));
    await lab.cluster.api.apply([
      resource("v1 Service", "set", { clusterIP: "None", ports }),
      { ...slice, addressType: "IPv4", ports, endpoints },
    ]);
    for (const mode of MODES)
      await untilText(`${mode}-`, () => curl(`${mode}.${inShop("set")}:${FIRST_APP_PORT}`));
  });

  test("reaches a sidecar through a hand-written ServiceEntry", async () => {
    const labels = { "security.istio.io/tlsMode": "istio" };
    await applyToMesh(
      resource("networking.istio.io/v1 ServiceEntry", "written", {
        hosts: ["written.example"],
        location: "MESH_INTERNAL",
        resolution: "STATIC",
        ports: ECHO_PORTS.map(({ port, ...named }, i) => ({
          ...named,
          number: port,
          targetPort: FIRST_APP_PORT + i,
        })),
        endpoints: [{ address: addressOf("sidecar"), serviceAccount: "sidecar", labels }],
      }),
    );
    await untilReplies(lab, "vm", "written.example", /called by default\/client/, /^sidecar-/);
  });

  test("that is a gateway forwards to HTTP/1.1 and HTTP/2 ports", async () => {
    const selector = { app: "edge" };
    const backends = APPS.flatMap((app) => [80, 81].map((number) => ({ app, number })));
    await lab.mesh.meshctl("host", "grant", "add", "b", "shop/edge");
    await applyToMesh(
      resource(
        "ironmesh.dev/v1 Workload",
        "edge",
        { hosts: ["b"], serviceAccount: "edge", process: { agent: true } },
        selector,
      ),
      resource("networking.istio.io/v1 Gateway", "edge", {
        selector,
        servers: [{ port: { number: 8088, name: "http", protocol: "HTTP" }, hosts: ["*"] }],
      }),
      resource("networking.istio.io/v1 VirtualService", "edge", {
        hosts: ["*"],
        gateways: ["edge"],
        http: backends.map(({ app, number }) => ({
          match: [{ uri: { exact: `/${app}/${number}` } }],
          route: [{ destination: { host: inShop(app), port: { number } } }],
        })),
      }),
    );
    for (const { app, number } of backends)
      await untilText(`${app}-`, () => curl(`${ADDRESS.b}:8088/${app}/${number}`));
  });

  test("sends plaintext to a sidecar's port only while its mTLS is disabled", async () => {
    const policy = resource("security.istio.io/v1 PeerAuthentication", "open", {
      selector: { matchLabels: { app: "sidecar" } },
      portLevelMtls: { [FIRST_APP_PORT]: { mode: "DISABLE" } },
    });
    await lab.cluster.api.apply(policy);
    await untilText(`${lab.cluster.pod("sidecar").name}\n`, () => curl(inShop("sidecar")));
    await lab.cluster.api.delete(policy);
    await untilText("called by default/client", () => curl(inShop("sidecar")));
  });

  test("renews its certificates without a failed request", () =>
    expectNoFailure(APPS, async () => {
      expect(await lab.mesh.renew("a")).toMatchObject({ code: 0 });
      await Bun.sleep(2_000);
    }));

  test("reaches a pod's address through the pod's waypoint", async () => {
    const head = () => curl("--include", `${addressOf("reviews")}:${FIRST_APP_PORT}`);
    await setLabels("/apis/gateway.networking.k8s.io/v1/namespaces/shop/gateways/waypoint", {
      "istio.io/waypoint-for": "all",
    });
    await setLabels(await lab.cluster.api.pathOf(podObject(lab.cluster.pod("reviews"))), {
      "istio.io/use-waypoint": "waypoint",
    });
    await lab.cluster.api.apply(
      resource("security.istio.io/v1 AuthorizationPolicy", "at-waypoint", {
        targetRefs: [{ group: "gateway.networking.k8s.io", kind: "Gateway", name: "waypoint" }],
        action: "DENY",
        rules: [{ to: [{ operation: { ports: [`${FIRST_APP_PORT}`], methods: ["PUT"] } }] }],
      }),
    );
    await untilText("access denied", () =>
      curl("-XPUT", `${addressOf("reviews")}:${FIRST_APP_PORT}`),
    );
    expect(await head()).toContain("\nreviews-");
  });

  test.each(MODES)(
    "avoids a listed pod (%s) that has vanished, or whose address another pod has",
    async (mode) => {
      const lost = await lab.cluster.addPod({ namespace: "shop", app: mode, mode });
      const failures = (code: string) =>
        lab.mesh.metric("a", "ironmesh_upstream_connect_failures_total", `code="${code}"`);
      await untilText(lost.name, () => curl(inShop(mode)));
      if (mode === "ambient") {
        lost.containers.at(-1)?.kill("SIGKILL");
        await expectNoFailure([mode], () => Bun.sleep(2_000));
        expect(await failures("tunnel_unavailable")).toBeGreaterThan(0);
      }
      await lost.sandbox.disconnect();
      await Bun.sleep(7_000); // A POST on a pooled connection would be lost until the agent notices the silence.
      await expectNoFailure([mode], () => Bun.sleep(3_000));
      const before = await failures("wrong_identity");
      await lab.cluster
        .pod("sidecar-hbone")
        .sandbox.run(["ip", "addr", "add", `${lost.sandbox.address}/24`, "dev", "eth0"]);
      await lab.mesh.hosts.run("c", ["ip", "neigh", "flush", lost.sandbox.address], { uid: 0 });
      await expectNoFailure([mode], () => Bun.sleep(3_000));
      expect(await failures("wrong_identity")).toBeGreaterThan(before);
    },
  );
});
