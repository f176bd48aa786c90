// A plug-in in the snapshot. TrafficExtension, WasmPlugin and EnvoyFilter all compile to this form.

import type { ExtProcSettings } from "#agent/contracts/filters/ext-proc.ts";
import {
  type LimitName,
  PLUGIN_LIMITS,
  type PluginLimits,
} from "#agent/contracts/filters/plugin-limits.ts";
import type { PolicyScope } from "./policy-scope.ts";

/**
 * In chain order: before external authorization, before authentication, before authorization, after
 * it, and before routing. As in Istio, only an EnvoyFilter can select `first`.
 */
export type PluginPhase = "first" | "authn" | "authz" | "stats" | "router";

export interface PluginConfig {
  /** `namespace/name` of the resource, for logs and metrics. Unique among a workload's plug-ins. */
  readonly name: string;
  /** The resource's namespace. Its plug-ins share a memory budget. */
  readonly namespace: string;
  /** Changes whenever `code`, `clusters`, `limits` or `failStrategy` changes. */
  readonly revision: string;
  readonly phase: PluginPhase;
  /** Set if it follows Istio's CORS filter, as all later plug-ins then do. */
  readonly followsCors?: true | undefined;
  /** The plug-in runs where any entry matches. Never empty. */
  readonly match: readonly PluginMatch[];
  /** From `targetRefs`: a request must also be in this scope. Absent: all requests. */
  readonly scope?: PolicyScope | undefined;
  readonly failStrategy: "close" | "open" | "reload";
  readonly code: SandboxCode | ExtProcSettings;
  /** Targets of HTTP calls by cluster name, in addition to Istio's `outbound|PORT||HOST` names. */
  readonly clusters: Readonly<Record<string, { readonly host: string; readonly port: number }>>;
  /** Only those that the MeshConfig sets. */
  readonly limits?: Partial<PluginLimits> | undefined;
}

export const limitOf = (config: PluginConfig | undefined, name: LimitName): number =>
  config?.limits?.[name] ?? PLUGIN_LIMITS[name];

export interface PluginMatch {
  readonly listener: "inbound" | "outbound" | "gateway";
  /** The workload's port, the dialled port, or the gateway's port. Absent: all ports. */
  readonly ports?: readonly number[] | undefined;
}

export const matchesListener = (
  { match }: Pick<PluginConfig, "match">,
  listener: PluginMatch["listener"],
  port: number,
): boolean => match.some((one) => one.listener === listener && (one.ports?.includes(port) ?? true));

export type SandboxCode = LuaCode | WasmCode;
export type SandboxConfig = PluginConfig & { readonly code: SandboxCode };

/** False for an external processor, which has no module. */
export const isSandboxed = (config: PluginConfig): config is SandboxConfig =>
  config.code.is !== "ext_proc";

/** All scripts share the module of the Lua interpreter. */
export const LUA_MODULE = "lua";
export const moduleKey = (code: SandboxCode): string =>
  code.is === "lua" ? LUA_MODULE : code.sha256;

export interface LuaCode {
  readonly is: "lua";
  readonly source: string;
}

export interface WasmCode {
  readonly is: "wasm";
  /** The SHA-256 of the module's bytes, in hex. */
  readonly sha256: string;
  /** Envoy's `root_id`, which is Istio's `pluginName`. */
  readonly rootId: string;
  /** Envoy's `vm_id`, for the attribute plugin_vm_id. */
  readonly vmId?: string | undefined;
  /** The text that `proxy_on_configure` receives. */
  readonly configuration: string;
  /** The text that `proxy_on_vm_start` receives. */
  readonly vmConfiguration: string;
  /** The module's environment. It never sees the agent's. */
  readonly env: Readonly<Record<string, string>>;
  /** Those of WORKLOAD_VARIABLES that the environment also has. */
  readonly hostEnv?: readonly string[] | undefined;
}
