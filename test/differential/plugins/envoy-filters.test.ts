// Shows that the real Envoy gives the results that cli/import/envoy/tests expects of the translations.
import { expect, test } from "bun:test";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { parse } from "yaml";
import { Envoy } from "#test/differential/envoy.ts";
import { connectionManager, staticCluster } from "#test/differential/envoy-config.ts";
import {
  appResponse,
  FILTER_CASES,
  requestText,
  summarize,
} from "#test/support/plugins/envoy-filter-cases.ts";

test("Envoy's filters give the same results as their translations", async () => {
  const app = createServer((socket) => {
    socket.on("error", () => socket.destroy());
    socket.once("data", (bytes) => socket.end(appResponse(String(bytes))));
  });
  using _ = { [Symbol.dispose]: () => app.close() };
  await once(app.listen(0, "127.0.0.1"), "listening");
  const toApp = { match: { prefix: "/" }, route: { cluster: "app", timeout: "0s" } };
  const listeners = FILTER_CASES.map(({ name, filters, special = "" }) => {
    const routes = [toApp];
    const hosts = [
      { name: "all", domains: ["*"], routes },
      { name: "special", domains: ["special.test"], routes, ...parse(`{${special}}`) },
    ];
    const filter = connectionManager(hosts, parse(`[${filters}]`));
    return { name, filter_chains: [{ filters: [filter] }] };
  });
  using envoy = await Envoy.start(listeners, [
    staticCluster("app", [(app.address() as AddressInfo).port]),
  ]);
  const results: string[] = [];
  const expected: string[] = [];
  for (const { name, calls } of FILTER_CASES)
    for (const [request, result] of calls) {
      const socket = await envoy.connect(name, "10.0.0.1", "10.0.0.2", 8080);
      socket.write(requestText(request));
      const [response] = await once(socket, "data");
      socket.destroy();
      results.push(`${name}, ${request}: ${summarize(String(response))}`);
      expected.push(`${name}, ${request}: ${result.split(" or in Envoy ").at(-1)}`);
    }
  expect(results).toEqual(expected);
});
