// The view of gateways, for `meshctl status --gateways` and the dashboard
// (docs/design/gateways.md).
import type { Condition } from "#agent/api/gateway-api/status.ts";
import type {
  GatewayProblem,
  GatewayReport,
  ListenerReport,
} from "#agent/api/messages/gateway-report.ts";

/** GET /v1/gateways */
export interface GatewaysResponse {
  /** One entry for each host of each gateway Workload. */
  readonly gateways: readonly GatewayHost[];
  /** The conditions of Gateways and their routes, which the server derives from the configuration. */
  readonly conditions: readonly ResourceCondition[];
  /** A sentence for each server that did not respond. */
  readonly missing: readonly string[];
}

export interface GatewayHost extends GatewayReport {
  /** Absent: the Workload has no host. */
  readonly host?: string | undefined;
  /** Why there is no report from the host. */
  readonly error?: string | undefined;
}

export interface ResourceCondition extends Condition {
  /** `KIND NAMESPACE/NAME`, optionally followed by a listener or a parent. */
  readonly resource: string;
}

export interface ListenerRow extends Omit<GatewayHost, "listeners"> {
  readonly listener: ListenerReport | undefined;
  /** `ok`, `no report`, or the causes of its problems. */
  readonly state: string;
}

/** One row for each listener on each host, and one for a host without listeners. */
export const listenerRows = (gateways: readonly GatewayHost[]): ListenerRow[] =>
  gateways.flatMap(({ listeners, ...host }) =>
    (listeners.length === 0 ? [undefined] : listeners).map((listener) => {
      const problems = [...host.problems, ...(listener?.problems ?? [])];
      const causes = problems.map(({ code }) => code.replace("gateway_", "").replaceAll("_", " "));
      const state = host.error === undefined ? causes.join(", ") || "ok" : "no report";
      return { ...host, listener, problems, state };
    }),
  );

/** The listener's other names still work, and many load balancers do not verify names at all. */
export const isServable = ({ code, isPartial }: GatewayProblem): boolean =>
  code === "gateway_certificate_mismatch" || isPartial === true;

export const listenerTitle = ({
  resource,
  port,
  protocol,
  hostnames: [host = "*"],
}: Pick<ListenerReport, "resource" | "port" | "protocol" | "hostnames">): string =>
  `${resource} port ${port}${protocol === "UDP" ? "/udp" : ""}${host === "*" ? "" : ` host ${host}`}`;
