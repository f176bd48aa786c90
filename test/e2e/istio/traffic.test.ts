// VMs and pods call each other by name under STRICT, with the real istiod, pilot-agent, Envoy and ztunnel.
// Each call uses HTTP/1.1, HTTP/2, gRPC, and TCP in which the client or the server sends first.
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { asClient, describeOnPlatforms, untilText } from "#test/e2e/support/platforms.ts";
import { ADDRESS } from "#test/support/hosts/hosts.ts";
import { FIRST_APP_PORT } from "#test/support/istio/echo-protocols.ts";
import { capturePods, exportedAddresses, untilReplies } from "./expectations.ts";
import { IstioLab, inShop, type LabOptions, meshedModes } from "./lab.ts";

setDefaultTimeout(300_000);
const suite = await describeOnPlatforms("traffic with Istio");
const VARIANTS: Record<string, LabOptions> = {
  "beside Istio's ambient profile": {},
  "beside Istio, under Deno": { usesDeno: true },
  "beside Istio with only sidecars": { hasOnlySidecars: true },
};
const FAILED = /^failed: (?!timeout|getaddrinfo|.*Name resolution)/;
const DENIED = /^failed: (403|7 PERMISSION_DENIED)/;

const allowOnly = (namespace: string, target: string, principal: string): string => `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: { name: only, namespace: ${namespace} }
spec:
  ${target}
  rules: [{ from: [{ source: { principals: [cluster.local/${principal}] } }] }]`;
const selecting = (app: string): string => `selector: { matchLabels: { app: ${app} } }`;
const REVIEWS = '[{ group: "", kind: Service, name: reviews }]';
const REDIRECT_AT_WAYPOINT = `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: { name: reviews, namespace: shop }
spec:
  parentRefs: [{ group: "", kind: Service, name: reviews, port: 80 }]
  rules:
    - matches: [{ path: { value: /old } }]
      filters: [{ type: RequestRedirect, requestRedirect: { hostname: example.org, statusCode: 301 } }]
    - backendRefs: [{ name: reviews, port: 80 }]`;

for (const [title, options] of Object.entries(VARIANTS))
  suite(title, () => {
    const modes = meshedModes(options);
    let lab: IstioLab;
    let expectNoPlaintext: () => Promise<void>;

    beforeAll(async () => {
      lab = await IstioLab.up(options);
      expectNoPlaintext = await capturePods(lab);
      await lab.connect();
    });
    afterAll(() => lab?.down());

    test.each(modes)("a pod (%s) serves another pod", async (mode) => {
      await untilReplies(
        lab,
        mode === "ambient" ? "reviews" : "sidecar",
        mode,
        new RegExp(`^${mode}-\\d`),
      );
    });

    test.each(modes)("a VM calls a pod (%s), whose policy sees the VM's identity", async (mode) => {
      const policy = (account: string) =>
        allowOnly("shop", selecting(mode), `ns/default/sa/${account}`);
      const served = new RegExp(`^${mode}-\\d`);
      await untilReplies(lab, "vm", inShop(mode), served);
      await lab.cluster.api.apply(policy("other"));
      await untilReplies(lab, "vm", inShop(mode), DENIED, FAILED);
      await lab.cluster.api.apply(policy("client"));
      await untilReplies(lab, "vm", inShop(mode), served);
      await lab.cluster.api.delete(policy("client"));
    });

    if (!options.hasOnlySidecars) {
      test("a waypoint's policy holds for a VM", async () => {
        const policy = (account: string) =>
          allowOnly("shop", `targetRefs: ${REVIEWS}`, `ns/default/sa/${account}`);
        await lab.cluster.api.apply(policy("other"));
        await untilReplies(lab, "vm", inShop("reviews"), DENIED, FAILED);
        await lab.cluster.api.apply(policy("client"));
        await untilReplies(lab, "vm", inShop("reviews"), /^reviews-\d/);
      });

      test("a waypoint's route holds for a VM", async () => {
        await lab.cluster.api.apply(REDIRECT_AT_WAYPOINT);
        await untilText("301", () => asClient(lab.mesh, `http://${inShop("reviews")}/old`));
      });

      test("a VM does not bypass a waypoint that has no ready pod", async () => {
        await lab.cluster.setReady(lab.cluster.pod("waypoint"), false);
        await untilReplies(lab, "vm", inShop("reviews"), FAILED);
      });
    }

    test("a VM's service is exported only after it opts in", async () => {
      const addresses = async (host: string) => `${await exportedAddresses(lab, host)}`;
      await lab.export("ledger");
      await untilText(`${ADDRESS.a},${ADDRESS.b}`, () => addresses("ledger.vms.mesh"));
      expect(await addresses("reports.vms.mesh")).toBe("");
      await lab.export("reports");
      await untilText(ADDRESS.b, () => addresses("reports.vms.mesh"));
    });

    test.each(modes)("a pod (%s) calls VMs that serve several identities", async (mode) => {
      for (const app of ["ledger", "reports"]) {
        const withClient = new RegExp(`^${app}-[ab] called by shop/${mode}$`);
        await untilReplies(lab, mode, `${app}.vms.mesh`, withClient, new RegExp(`^${app}-[ab]$`));
      }
    });

    test("pods reach an exported host's undeclared port directly, from their own addresses", async () => {
      const server =
        "http.createServer((request, response) => response.end(request.socket.remoteAddress)).listen(7777)";
      lab.mesh.hosts.spawn("b", ["node", "-e", server], { uid: 0, log: "undeclared" });
      for (const mode of modes) {
        const curl = [...lab.enter(mode), "curl", "-sSm5", `${ADDRESS.b}:7777`];
        await untilText(lab.cluster.pod(mode).sandbox.address, () =>
          runOrThrow(curl).catch(String),
        );
      }
    });

    test.each(modes)("a VM's policy allows only the pod (%s) that it names", async (allowed) => {
      await lab.mesh.apply(allowOnly("vms", selecting("reports"), `ns/shop/sa/${allowed}`));
      await untilReplies(lab, allowed, "reports.vms.mesh", /^reports-b/);
      for (const other of modes.filter((mode) => mode !== allowed))
        await untilReplies(lab, other, "reports.vms.mesh", DENIED, FAILED);
    });

    test.each(modes.filter((mode) => mode !== "sidecar-hbone"))(
      "a tenant's pod (%s) with a VM's namespace and account lacks the VM's rights",
      async (mode) => {
        const refusals = () =>
          lab.mesh.metric("b", "ironmesh_mesh_refused_total", 'reason="untrusted_namespace"');
        const before = await refusals();
        await lab.mesh.apply(allowOnly("vms", selecting("reports"), "ns/default/sa/client"));
        const { name } = await lab.cluster.addPod({ namespace: "default", app: "client", mode });
        await untilReplies(lab, "vm", "reports.vms.mesh", /^reports-b/);
        for (const reply of Object.values(await lab.call(name, "reports.vms.mesh")))
          expect(reply).toMatch(FAILED);
        await untilText("true", async () => `${(await refusals()) > before}`);
      },
    );

    test("both sides reject a pod without a proxy", async () => {
      const curl = (address: string) =>
        lab.cluster
          .pod("plain")
          .sandbox.run(["curl", "-fsm3", `http://${address}:${FIRST_APP_PORT}`]);
      expect(await curl("127.0.0.1")).toStartWith("plain-");
      for (const address of [
        ADDRESS.b,
        ...modes.map((mode) => lab.cluster.pod(mode).sandbox.address),
      ])
        await expect(curl(address)).rejects.toThrow();
    });

    test("the graph shows pods as clients and as servers", async () => {
      for (const mode of modes)
        for (const edge of [`client ${mode}.shop`, `${mode}.shop ledger.vms`])
          await untilText(`\n${edge} http`, async () =>
            (await lab.mesh.operate("edges", "--window", "10m")).stdout.replace(/ +/g, " "),
          );
    });

    test("the config server accepted every report, and no agent had an internal error", async () => {
      expect(lab.mesh.log("server")).not.toContain('"code":4400');
      for (const host of ["a", "b"] as const)
        expect(await lab.mesh.metric(host, "ironmesh_internal_errors_total")).toBe(0);
    });

    test("no request crossed the network in plaintext", () => expectNoPlaintext());
  });
