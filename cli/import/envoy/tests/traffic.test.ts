// Sends requests through the agent under imported resources. The expected results are Envoy's.
import { expect, test } from "bun:test";
import { CONTENT_ENCODERS } from "#agent/os/compression/encoders.ts";
import { bodyLimitFilter } from "#agent/proxy/filters/body-limit/filter.ts";
import { bodyLimit } from "#agent/proxy/filters/chain.ts";
import { installCompression } from "#agent/proxy/filters/compression/filter.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { changesTraffic, type Loss } from "#cli/import/losses.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { DocumentMesh } from "#test/support/mesh/document-mesh.ts";
import { serve } from "#test/support/mesh/external-service.ts";
import {
  appResponse,
  envoyFilters,
  FILTER_CASES,
  patchOf,
  requestText,
  summarize,
} from "#test/support/plugins/envoy-filter-cases.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";

const CLUSTER = "{name: app, hosts: [{socket_address: {address: 192.0.2.1, port_value: 8080}}]}";
const SPECIAL =
  'context: SIDECAR_INBOUND, routeConfiguration: {vhost: {name: "special.test:8080"}}';

for (const { name, filters, special = "", calls } of FILTER_CASES)
  test(`the import preserves ${name}`, async () => {
    const stdin = envoyFilters(
      ...filters.map((filter) => patchOf("HTTP_FILTER ADD", filter)),
      patchOf("VIRTUAL_HOST MERGE", `{${special}}`, SPECIAL),
      patchOf("CLUSTER ADD", CLUSTER),
    );
    const { out, exitCode } = await meshctl(
      ["resource", "import", "envoyfilter", "-", "-o", "json"],
      {
        stdin,
      },
    );
    // Any client of a sidecar can name the exempt host, so the import must report that.
    const expected = special.includes("ExtAuthzPerRoute")
      ? [{ effect: "opens", reason: expect.stringContaining("no inbound route has this name") }]
      : calls.some(([, result]) => result.includes(" or in Envoy "))
        ? [{ effect: "differs", reason: expect.stringContaining("403 instead of 401") }]
        : [];
    const losses: Loss[] = JSON.parse(out).losses;
    expect(losses.filter(changesTraffic)).toMatchObject(expected);
    expect(exitCode).toBe(expected.length);
    const mesh = new DocumentMesh("");
    const { server, clock } = mesh;
    bodyLimit.install(server.plane, bodyLimitFilter);
    installPlugins(server.plane, await sandboxRuntime(clock));
    installCompression(server.plane, CONTENT_ENCODERS);
    mesh.apply(out);
    for (const address of ["10.0.0.2", "192.0.2.1"])
      serve(mesh, 8080, ({ text }) => appResponse(text), address);
    for (const [request, result] of calls) {
      const client = mesh.dial("server.default.mesh", 80);
      client.send(requestText(request));
      for (let i = 0; i < 20 && client.text === ""; i++) {
        clock.pass(50);
        await server.tokensVerified();
      }
      expect(summarize(client.text), request).toBe(result.replace(/ or in Envoy .*/, ""));
    }
  });
