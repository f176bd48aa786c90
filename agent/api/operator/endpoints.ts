// The response of GET /v1/endpoints.

export interface EndpointView {
  /** The service's host. */
  readonly service: string;
  /**
   * `ADDRESS`, or `ADDRESS:PORT` with the port of a HealthCheck's probe. A partner's endpoint has each
   * `ADDRESS:PORT` through which it is reached, with commas.
   */
  readonly address: string;
  /** Both are absent for an endpoint without an agent. The workload is `NAMESPACE/NAME`. */
  readonly host?: string | undefined;
  readonly workload?: string | undefined;
  /**
   * `unready` and `drained`: clients skip it. `down`: its host or its app does not run. `unknown`: its
   * agent or its probers have not replied, or nothing probes it.
   */
  readonly state: "ready" | "unready" | "drained" | "down" | "unknown";
  readonly reason: string;
}

export interface EndpointsResponse {
  readonly endpoints: readonly EndpointView[];
}
