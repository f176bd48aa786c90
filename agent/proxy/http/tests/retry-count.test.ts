// Tests how often an app receives a request, with pooled connections at either agent.
import { describe, expect, test } from "bun:test";
import {
  gateway,
  HTTP,
  retryingResets,
  rules,
  to,
} from "#test/support/gateway/gateway-api-yaml.ts";
import { GatewayMesh } from "#test/support/gateway/gateway-mesh.ts";

const PLAINTEXT = `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: { name: web }
spec: { host: web, trafficPolicy: { tls: { mode: DISABLE } } }
`;

describe.each([
  ["behind an agent", ""],
  ["without an agent", PLAINTEXT],
])("an app %s that always resets", (_, more) => {
  /** Opens `pooled` connections to the app first. */
  function received(world: GatewayMesh, pooled: number, method = "GET"): number {
    for (let i = 0; i < pooled; i++)
      world.dial(80)?.send("GET /?delay=10 HTTP/1.1\r\nhost: a\r\n\r\n");
    world.mesh.clock.pass(100);
    world.reached.length = 0;
    expect(world.response(`${method} /?reset; host: a`, 80, undefined, 1_000)).toBe("503");
    return world.reached.length;
  }
  const worldWith = (retry: string) =>
    new GatewayMesh(gateway(HTTP) + rules(`${to("web")}, ${retry}`) + more);

  test.each([1, 2, 3])(
    "gets one request and %d more, with any number of pooled connections",
    (attempts) => {
      const world = new GatewayMesh(retryingResets(attempts) + more);
      const counts = ["GET", "POST"].flatMap((method) =>
        [0, 1, 2, 8].map((pooled) => received(world, pooled, method)),
      );
      expect(counts).toEqual(Array(8).fill(attempts + 1));
    },
  );

  test.each(["", "retry: { attempts: 0 }", "retry: { attempts: 3 }"])(
    "gets a GET again after a pooled connection, with %j",
    (retry) => {
      const world = worldWith(retry);
      expect([received(world, 0), received(world, 8), received(world, 8, "POST")]).toEqual([
        1, 2, 1,
      ]);
    },
  );

  test("gets that resend also after another request's last attempt", () => {
    const retried = `matches: [{ method: PUT }], ${to("web")}, retry: { attempts: 1, codes: [500] }`;
    const world = new GatewayMesh(gateway(HTTP) + rules(retried, to("web")) + more);
    expect(world.response("PUT /?status=500; host: a")).toBe("500");
    expect(received(world, 0)).toBe(2);
  });
});
