// Scenarios that the generators avoid. Those that show a listed difference have its title.
import type { Scenario } from "#test/differential/call.ts";
import { documentOf, writeDocuments } from "#test/differential/documents.ts";
import { type Json, luaFilter } from "#test/differential/envoy-config.ts";
import { callOf, customPolicy, GRPC_PROVIDER, insertion, meshConfigOf } from "./generated.ts";

const example = (name: string, documents: readonly Json[], ...cells: string[]): Scenario => ({
  yaml: writeDocuments([
    meshConfigOf(GRPC_PROVIDER, { ...GRPC_PROVIDER, name: "other" }),
    ...documents,
  ]),
  calls: cells.map((cell) => callOf(name, "ns1/a", cell)),
});

const onPath = (path: string): Json => ({ to: [{ operation: { paths: [path] } }] });
const REPLY = luaFilter(
  'function envoy_on_request(handle) handle:respond({ [":status"] = "418" }, "") end',
);

export const WORKLOAD_EXAMPLES: readonly Scenario[] = [
  example("unknown provider", [customPolicy("unknown", onPath("/a"))], "GET /a", "GET /b"),
  example(
    "Several providers",
    [customPolicy("gate", onPath("/a")), customPolicy("other", onPath("/b"))],
    "GET /a",
    "GET /c",
  ),
  example("CUSTOM on a TCP port", [customPolicy("gate")], "TCP"),
  example(
    "Plug-in next to the RBAC filter",
    [
      customPolicy("gate"),
      documentOf("EnvoyFilter", "reply", {
        configPatches: [insertion("INSERT_AFTER", "rbac", REPLY)],
      }),
    ],
    "GET /; x-ext-authz: deny",
  ),
];
