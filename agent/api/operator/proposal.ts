// Types for the resources that `meshctl adopt` proposes from observations, with the evidence. The
// CLI prints them as YAML, and the dashboard displays them.
import type { StepView } from "#agent/api/session/adoption.ts";

/** One observed client of a port, seen `count` times. */
export interface Caller {
  /** The client's service account. Undefined if only its address is known. */
  readonly account?: string;
  readonly address?: string;
  /** Human-readable description of the client. */
  readonly description: string;
  readonly count: number;
}
export interface ProposedPort {
  readonly port: number;
  readonly protocol: "tcp" | "udp";
  /**
   * The `protocol` to declare. Undefined: the agent detects it from each connection's first bytes.
   */
  readonly appProtocol: "TCP" | "UDP" | "HTTP" | "HTTP2" | "TLS" | undefined;
  /** Human-readable evidence for the declared protocol. */
  readonly reason: string;
  readonly program: string;
  readonly callers: readonly Caller[];
  /** The port has too many clients to list. */
  readonly isOpen: boolean;
}
export interface ProposedService {
  readonly name: string;
  /** Human-readable evidence for `name`. */
  readonly reason: string;
  /** Its instances connect to each other, so they need each other's real addresses. */
  readonly isHeadless?: true;
  readonly ports: readonly ProposedPort[];
}
export interface ProposedWorkload {
  readonly name: string;
  readonly account: string;
  readonly hosts: readonly string[];
  readonly process:
    | { readonly user: string }
    | { readonly uid: number }
    | { readonly container: string };
  readonly services: readonly ProposedService[];
}
export interface Excluded {
  readonly host: string;
  readonly listener: string;
  readonly reason: string;
}
/** The name of a user or container that several hosts have. Each of `hosts` gets its own account. */
export interface SeparatedName {
  readonly name: string;
  readonly hosts: readonly string[];
}
export interface Proposal {
  readonly workloads: readonly ProposedWorkload[];
  readonly excluded: readonly Excluded[];
  readonly separated: readonly SeparatedName[];
}

/** The period during which a host was observed. Times are in ISO 8601. */
export interface ObservationPeriod {
  readonly host: string;
  /** Name the undeclared listeners of STRICT workloads at its end. */
  readonly warnings?: readonly string[] | undefined;
  readonly from: string;
  readonly until: string;
}

/** GET /v1/adoption/proposal?shared=NAME,NAME */
export interface ProposalView extends Proposal {
  readonly observed: readonly ObservationPeriod[];
  readonly yaml: string;
  /** One sentence for each proposed grant of an account that the mesh already uses. */
  readonly warnings: readonly string[];
}

/** GET /dashboard/proposal */
export interface ProposalPage extends ProposalView {
  readonly steps: readonly StepView[];
  /** Names of the proposed Workloads that the mesh runs on all their hosts. */
  readonly adopted: readonly string[];
}
