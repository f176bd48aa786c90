// The Telemetry of one workload or host, as the snapshot holds it. Data only.

/** Each field is absent unless a resource asks for it. */
export interface Telemetry {
  readonly tracing?: { readonly [side in Side]?: Tracing | undefined } | undefined;
}

/** `client`: outbound requests, and those of a gateway. `server`: inbound requests. */
export type Side = "client" | "server";

/** A receiver of OTLP: a port of a service of the mesh. */
export interface Collector {
  /** The provider's, in the MeshConfig. */
  readonly name: string;
  readonly host: string;
  readonly port: number;
  readonly form: "grpc" | "protobuf" | "json";
  /** Absent: OTLP's default for the signal. */
  readonly path?: string | undefined;
  readonly headers: readonly (readonly [name: string, value: string])[];
  readonly timeoutMs: number;
}

export interface Tracing {
  readonly side: Side;
  readonly collector: Collector;
  /** 0 to 100, of the requests for which no earlier hop decided. */
  readonly percent: number;
  /** The next hop always gets these headers. */
  readonly formats: readonly ("W3C" | "B3" | "B3_SINGLE")[];
  readonly tags: readonly CustomTag[];
  readonly tagBytesMax: number;
  readonly hasIstioTags: boolean;
  /** The resource of spans includes OTEL_RESOURCE_ATTRIBUTES. */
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
