// Tests the harness itself: a comparison must never run under the previous scenario's configuration.
import { expect, test } from "bun:test";
import { documentOf, envoyFilter, loopbackService, mergePatch } from "./documents.ts";
import { useIstio } from "./istio.ts";

const istio = useIstio();
const NODE = { namespace: "default", labels: { app: "page" } };
const SERVICE = loopbackService("app", [[80, "HTTP", 1]]);

test("apply fails if Istio rejects a document", async () => {
  await expect(istio.apply([documentOf("Gateway", "empty", {})], [NODE])).rejects.toThrow("denied");
});

test("apply fails if Envoy rejects its configuration", async () => {
  const patch = mergePatch("CLUSTER", {}, { dns_refresh_rate: "0s" });
  await expect(istio.apply([envoyFilter("invalid", [patch])], [NODE])).rejects.toThrow(
    "Envoy rejected",
  );
});

test("Envoy has the older resource as soon as apply returns, also if only the ages change", async () => {
  for (const older of ["b", "a", "b"]) {
    const documents = ["a", "b"].map((name) => {
      const http = [{ name: `route-${name}`, directResponse: { status: 200 } }];
      return documentOf(
        "VirtualService",
        name,
        { hosts: ["app.test"], http },
        name === older ? 0 : 1,
      );
    });
    await istio.apply([SERVICE, ...documents], [NODE]);
    const routes = await istio.envoyOf(NODE).admin("/config_dump?resource=dynamic_route_configs");
    expect((await routes?.text())?.match(/route-./g)?.join()).toBe(`route-${older}`);
  }
});
