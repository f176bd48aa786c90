// The settings of an external processor, which the resources, the snapshot and the codec share.
// https://www.envoyproxy.io/docs/envoy/latest/api-v3/extensions/filters/http/ext_proc/v3/ext_proc.proto

/** The index is the value in protobuf. */
export const BODY_MODES = [
  "NONE",
  "STREAMED",
  "BUFFERED",
  "BUFFERED_PARTIAL",
  "FULL_DUPLEX_STREAMED",
] as const;
export const HEADER_MODES = ["DEFAULT", "SEND", "SKIP"] as const;

/** By default, headers are sent and trailers are not. */
export interface MessageMode {
  readonly headers: (typeof HEADER_MODES)[number];
  readonly body: (typeof BODY_MODES)[number];
  readonly trailers: (typeof HEADER_MODES)[number];
}

export type ProcessingMode = Readonly<Record<"request" | "response", MessageMode>>;

/** The settings that a route can override. */
export interface RouteSettings {
  readonly isDisabled: boolean;
  readonly mode: ProcessingMode;
  readonly service: {
    readonly cluster: string;
    /** Initial metadata, which may include `:authority`. */
    readonly headers: readonly (readonly [name: string, value: string])[];
  };
}

/** An absent condition matches every request. */
export interface RouteOverride {
  readonly listener: "inbound" | "outbound" | "gateway" | undefined;
  readonly port: number | undefined;
  readonly host: string | undefined;
  /** The route's name in Istio. */
  readonly route: string | undefined;
  readonly settings: Partial<RouteSettings>;
}

export interface ExtProcSettings extends RouteSettings {
  readonly is: "ext_proc";
  /** Each one that matches applies, in this order. */
  readonly routes: readonly RouteOverride[];
  /** The workload's own ports that serve a processor. Calls to that processor pass unprocessed. */
  readonly processorPorts?: readonly number[];
  readonly messageTimeoutMs: number;
  /** The longest timeout that the processor may request. 0: it may request none. */
  readonly messageTimeoutMsMax: number;
  readonly statusOnError: number;
  /** The modes that the processor may select. Empty: all. Absent: none. */
  readonly allowedModes: readonly ProcessingMode[] | undefined;
  readonly allowsImmediateResponse: boolean;
  /** `observability_mode`: no message waits for the processor. */
  readonly isObserver: boolean;
  readonly attributes: Readonly<Record<"request" | "response", readonly string[]>>;
  /** Namespaces of dynamic metadata. */
  readonly metadata: Readonly<Record<"forwarded" | "received", readonly string[]>>;
  /** RE2 regexes for header names, from `forward_rules` and `mutation_rules`. */
  readonly names: Readonly<
    Record<"forwarded" | "hidden" | "mutable" | "immutable", readonly string[]>
  >;
  readonly mutationRules: Readonly<
    Record<
      "allowsRouting" | "allowsEnvoy" | "disallowsSystem" | "disallowsAll" | "isDisallowedAnError",
      boolean
    >
  >;
}
