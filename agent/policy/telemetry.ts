// Snapshot types for the Telemetry of one workload or host.
import type { LogFormat } from "#agent/api/telemetry/access-format.ts";

/** Each field is absent unless a resource configures it. */
export interface Telemetry {
  readonly accessLogs?: { readonly [side in Side]: readonly AccessRule[] } | undefined;
  /** Absent: the metrics port shows all series unchanged. */
  readonly metrics?: readonly MetricsProvider[] | undefined;
  readonly tracing?: { readonly [side in Side]?: Tracing | undefined } | undefined;
}

/** `client`: outbound requests, and those of a gateway. `server`: inbound requests. */
export type Side = "client" | "server";

/** An OTLP receiver: a port of a service in the mesh. */
export interface Collector {
  /** The provider's name in the MeshConfig. */
  readonly name: string;
  readonly host: string;
  readonly port: number;
  readonly form: "grpc" | "protobuf" | "json";
  /** Absent: OTLP's default for the signal. */
  readonly path?: string | undefined;
  readonly headers: readonly (readonly [name: string, value: string])[];
  readonly timeoutMs: number;
}

export interface MetricsProvider {
  /** Absent: the metrics port. */
  readonly export?: { readonly collector: Collector; readonly intervalMs: number } | undefined;
  /** In order: a later one wins. */
  readonly overrides: readonly MetricsOverride[];
}

export interface MetricsOverride {
  /** The metric's name, and the value of the label `reporter`. Absent: any. */
  readonly metric?: string | undefined;
  readonly reporter?: "source" | "destination" | undefined;
  readonly isDisabled?: boolean | undefined;
  /** An empty value removes the label. An expression is in CEL. */
  readonly tags: readonly (readonly [
    name: string,
    value: string | { readonly expression: string },
  ])[];
}

export interface Tracing {
  readonly side: Side;
  readonly collector: Collector;
  /** 0 to 100, applied to requests without an earlier sampling decision. */
  readonly percent: number;
  /**
   * Maximum sampled traces per second that are continued for clients without an identity. Absent:
   * the default of the role.
   */
  readonly externalPerSecond?: number | undefined;
  /** The next hop always gets these headers. */
  readonly formats: readonly ("W3C" | "B3" | "B3_SINGLE")[];
  readonly tags: readonly CustomTag[];
  readonly tagBytesMax: number;
  readonly hasIstioTags: boolean;
  /** The spans' resource includes OTEL_RESOURCE_ATTRIBUTES. */
  readonly readsEnvironment: boolean;
}

export interface CustomTag {
  readonly name: string;
  /** Lower case. */
  readonly header?: string | undefined;
  readonly variable?: string | undefined;
  /** The literal, or the default of a header or variable. */
  readonly value?: string | undefined;
}

/** The main thread writes to these (agent/control/admin/agent-logs.ts). */
export type LogDestination =
  | { readonly is: "stdout" }
  /**
   * `name` is a file in the agent's log directory. `maxFiles` rotated files are kept. `maxBytes` 0
   * disables rotation.
   */
  | {
      readonly is: "file";
      readonly name: string;
      readonly maxBytes: number;
      readonly maxFiles: number;
    }
  /** `address`: as in the resource. `facility`: its number (RFC 5424 6.2.1). */
  | { readonly is: "syslog"; readonly address: string; readonly facility: number };

/** Each data thread exports to it. */
export interface LogCollector {
  readonly is: "otlp";
  readonly collector: Collector;
  readonly logName: string;
}

export interface AccessRule {
  readonly to: LogDestination | LogCollector;
  readonly format: LogFormat;
  /** In CEL (agent/api/telemetry/expression.ts). Absent: every call. */
  readonly filter?: string | undefined;
}
