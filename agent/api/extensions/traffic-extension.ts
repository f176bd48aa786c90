// Schemas of Istio's TrafficExtension and of its predecessor WasmPlugin.
// https://istio.io/latest/docs/reference/config/proxy_extensions/wasm-plugin/

import * as z from "zod";
import {
  across,
  fields,
  list,
  nonEmpty,
  port,
  type Report,
} from "#agent/api/schema/schema-parts.ts";
import { checkSelectorOrTargets, targetRefs } from "#agent/api/schema/target-refs.ts";
import { selector } from "#agent/api/security/security.ts";
import {
  ONLY_WORKLOAD_VARIABLES,
  WORKLOAD_VARIABLES,
} from "#agent/contracts/filters/plugin-variables.ts";
import { parseModuleUrl, SHA256 } from "./module-source.ts";
import { FAIL_STRATEGIES, SCRIPT_CHARS_MAX } from "./plugin-code.ts";

const atMost = (chars: number) =>
  [chars, { error: `must have at most ${chars} characters` }] as const;

export const priority = z.int32({ error: "must be a whole number of 32 bits" }).optional();

const trafficSelector = fields(
  {
    mode: z
      .enum(["UNDEFINED", "CLIENT", "SERVER", "CLIENT_AND_SERVER"])
      .optional()
      .describe(
        "SERVER: requests that the workload receives. CLIENT: requests that it sends, and those that pass a gateway. Default: both.",
      ),
    ports: list(fields({ number: port.describe("The port number.") }))
      .refine((ports) => new Set(ports.map(({ number }) => number)).size === ports.length, {
        error: "must not repeat a port",
      })
      .optional()
      .describe(
        "The app's port for incoming requests, the service's port for outgoing ones, or a gateway's port. Default: all.",
      ),
  },
  { named: "TrafficSelector" },
).meta({ refersTo: "trafficSelector" });

const placement = {
  selector,
  targetRefs,
  phase: z
    .enum(["UNSPECIFIED", "UNSPECIFIED_PHASE", "AUTHN", "AUTHZ", "STATS"])
    .optional()
    .describe(
      "AUTHN runs before JWT authentication, AUTHZ before authorization, and STATS after it. Default: just before routing.",
    ),
  priority: priority.describe(
    "Within a phase, a higher priority runs first. Ties go to the workload's own namespace, then to the older resource. Default: the lowest priority, as in Istio.",
  ),
  match: list(trafficSelector)
    .optional()
    .describe("The plug-in runs where any entry matches. Default: incoming and outgoing requests."),
};

const failStrategy = (otherwise: string) =>
  z
    .enum(FAIL_STRATEGIES)
    .optional()
    .describe(
      `The effect of a trap or an exceeded limit. FAIL_CLOSE and FAIL_RELOAD fail the request with 503, and FAIL_OPEN skips the plug-in. Default ${otherwise}.`,
    );

const variable = fields({
  name: z
    .string()
    .regex(/^[A-Za-z_]\w{0,255}$/, { error: "must be a C identifier" })
    .describe("The variable's name."),
  valueFrom: z
    .enum(["INLINE", "HOST"])
    .optional()
    .describe(
      "HOST takes one of the [workload's variables](plugins.md#environment). Default INLINE.",
    ),
  value: z
    .string()
    .max(...atMost(2_048))
    .optional()
    .describe("The value. Default: empty."),
}).check(
  across(({ name, valueFrom, value }, report) => {
    if (valueFrom !== "HOST") return;
    if (value) report("must be empty with HOST: remove one of them", "value");
    if (!WORKLOAD_VARIABLES.has(name))
      report(
        `must be INLINE: HOST is not supported for this name, because ${ONLY_WORKLOAD_VARIABLES}. Write \`value\``,
        "valueFrom",
      );
  }),
);

const wasmShape = {
  url: nonEmpty.describe(
    "The module: `oci://` (the default scheme), `https://`, or `file://` within the config server's `--plugin-dir`. `http://` requires `sha256`. The server fetches it at `apply`.",
  ),
  sha256: z
    .string()
    .refine((text) => text === "" || SHA256.test(text), {
      error: "must be 64 lower-case hex digits",
    })
    .optional()
    .describe(
      "The expected SHA-256 of the module, or the digest of the image. Default: the server pins the module that it finds at `apply`.",
    ),
  imagePullPolicy: z
    .enum(["UNSPECIFIED_POLICY", "IfNotPresent", "Always"])
    .optional()
    .describe(
      "Without `sha256`, Always fetches the URL at each `apply`, and IfNotPresent only when the URL changes. Default: Always for files and the tag `latest`, otherwise IfNotPresent.",
    ),
  imagePullSecret: z
    .string()
    .regex(/^[a-z0-9][a-z0-9.-]{0,252}$/, { error: "must be the name of a secret" })
    .optional()
    .describe(
      "Credentials for the OCI registry: the Docker configuration file `pull-secrets/NAME.json` in the config server's `--plugin-dir`. Default: anonymous access.",
    ),
  pluginName: nonEmpty
    .max(...atMost(256))
    .optional()
    .describe("Selects a plug-in within the module, as Envoy's `root_id` does. Default: empty."),
  pluginConfig: z
    .record(z.string(), z.unknown())
    .optional()
    .describe("The plug-in's configuration, which it receives as JSON. Default: none."),
  vmConfig: fields({
    env: z
      .array(variable)
      .max(256)
      .optional()
      .describe("The module's whole environment. Default: empty."),
  })
    .optional()
    .describe("Settings of the module's instances."),
  type: z
    .enum(["UNSPECIFIED_PLUGIN_TYPE", "HTTP"], {
      error:
        "must be HTTP: NETWORK plug-ins are not supported. Restrict TCP with an AuthorizationPolicy",
    })
    .optional()
    .describe("Only HTTP, the default."),
  failStrategy: failStrategy("FAIL_CLOSE"),
};
const WASM_OPTIONS = { notYet: { verificationKey: "pin the module with `sha256`" } };

const wasm = fields(wasmShape, WASM_OPTIONS);
export type WasmSpec = z.infer<typeof wasm>;

function checkWasm(spec: WasmSpec, report: Report): void {
  const location = parseModuleUrl(spec);
  if (!location.ok) report(location.error, "url");
  else if (location.value.is !== "oci" && spec.imagePullSecret !== undefined)
    report("applies only to oci:// URLs: remove it", "imagePullSecret");
  const names = spec.vmConfig?.env?.map(({ name }) => name) ?? [];
  for (const [i, name] of names.entries())
    if (names.indexOf(name) !== i)
      report(`is named twice: \`${name}\``, "vmConfig", "env", i, "name");
}

const trafficExtensionSpec = fields(
  {
    ...placement,
    wasm: wasm.check(across(checkWasm)).optional().describe("A proxy-wasm module."),
    lua: fields({
      inlineCode: nonEmpty
        .max(...atMost(SCRIPT_CHARS_MAX))
        .describe("A script that defines `envoy_on_request`, `envoy_on_response` or both."),
      failStrategy: failStrategy("FAIL_RELOAD. Istio lacks this field"),
    })
      .optional()
      .describe("A Lua script with Envoy's stream API."),
  },
  { notYet: { dynamicModule: "agents load no native code; write `wasm` or `lua`" } },
).check(
  across((spec, report) => {
    checkSelectorOrTargets(spec, report);
    if ((spec.wasm === undefined) === (spec.lua === undefined))
      report("must have exactly one of wasm and lua");
  }),
);
export type TrafficExtensionSpec = z.infer<typeof trafficExtensionSpec>;

export const trafficExtensionSchema = {
  spec: trafficExtensionSpec,
  description:
    "Runs a Lua script or a proxy-wasm module on the HTTP requests of workloads and gateways, in a sandbox with CPU and memory limits. Opaque TCP, TLS that the agent does not terminate, and UDP bypass it. Only admins may write it. A resource in the root namespace `istio-system` applies to all namespaces.",
  example: "plugin-api-key.yaml",
};

export const wasmPluginSchema = {
  spec: fields({ ...placement, ...wasmShape }, WASM_OPTIONS).check(
    across((spec, report) => {
      checkSelectorOrTargets(spec, report);
      checkWasm(spec, report);
    }),
  ),
  description:
    "Istio's older form of a TrafficExtension with `wasm`. Both kinds share one order of phases and priorities.",
  example: "wasm-plugin.yaml",
};
