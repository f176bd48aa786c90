// Tests the validation, the import and the compilation of external processors.

import { expect, test } from "bun:test";
import { CONNECTION_MANAGER } from "#agent/api/extensions/envoy-patches.ts";
import { meshctl } from "#test/support/base/cli-terminal.ts";
import { compileDocuments } from "#test/support/mesh/document-mesh.ts";
import {
  bodyMode,
  envoyFilter,
  filterPatch,
  processorFilter,
  routePatch,
} from "#test/support/plugins/ext-proc-messages.ts";

const added = (config = {}, match = {}) =>
  filterPatch(processorFilter("outbound|80||server", config), match);
const ON_LOOPBACK = { grpc_service: { google_grpc: { target_uri: "127.0.0.1:9002" } } };
const pluginsOf = (yaml: string) => compileDocuments(yaml).server.workloads[0]?.plugins ?? [];

test.each([
  ["http_service", added({ http_service: {} })],
  ["on_processing_response", added({ on_processing_response: {} })],
  ["request_body_mode", added(bodyMode("GRPC"))],
  ["route_cache_action", added({ route_cache_action: "RETAIN" })],
  ["xds.route_metadata", added({ request_attributes: ["xds.route_metadata"] })],
  ["RE2", added({ mutation_rules: { disallow_expression: { regex: "(" } } })],
  ["envoy.lb", added({ metadata_options: { receiving_namespaces: { untyped: ["envoy.lb"] } } })],
  ["target_uri", added(ON_LOOPBACK)],
  ["exact HOST:PORT", routePatch({ name: "*.test:80" }, { disabled: true })],
])("validation rejects a processor and names %s", async (text, patch) => {
  const { exitCode, out, err } = await meshctl(["resource", "validate", "-f", "-"], {
    stdin: envoyFilter(patch),
  });
  expect([exitCode, out + err]).toEqual([1, expect.stringContaining(text)]);
});

test("the import declares a processor's address, and keeps its routes", async () => {
  const stdin = envoyFilter(
    added(ON_LOOPBACK),
    routePatch({ route: { name: "a.b.0" } }, { disabled: true }),
  );
  const { exitCode, out } = await meshctl(["resource", "import", "envoyfilter", "-f", "-"], {
    stdin,
  });
  expect([exitCode, out]).toEqual([0, expect.stringContaining("protocol: GRPC")]);
  expect(pluginsOf(out)[0]?.code).toMatchObject({
    service: { cluster: "outbound|9002||ip-127-0-0-1-9002.internal" },
    routes: [{ route: "a.b.0", settings: { isDisabled: true } }],
  });
});

test("a processor's own port is exempt, so that it does not call itself", () => {
  const exemptPorts = (host: string) =>
    pluginsOf(envoyFilter(filterPatch(processorFilter(`outbound|80||${host}`)))).map(
      ({ code }) => code.is === "ext_proc" && code.processorPorts,
    );
  expect(["server", "other"].flatMap(exemptPorts)).toEqual([[8080], undefined]);
});

test("a filter that is inserted next to several alternative neighbours runs once", () => {
  const phases = (...names: string[]) =>
    pluginsOf(
      envoyFilter(
        ...names.map((name) =>
          added(
            {},
            {
              listener: {
                filterChain: { filter: { name: CONNECTION_MANAGER, subFilter: { name } } },
              },
            },
          ),
        ),
      ),
    ).map(({ phase }) => phase);
  expect([phases("a", "b"), phases("a", "istio.stats")]).toEqual([["router"], ["stats"]]);
});
