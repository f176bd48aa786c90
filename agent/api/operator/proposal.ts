// What `meshctl adopt` proposes from observations, with the evidence. The CLI writes it as YAML, and the dashboard draws it. Types only.
import type { StepView } from "../session/adoption.ts";

/** Seen from one place, `count` times. */
export interface Caller {
  /** A service account; undefined: an address. */
  readonly account?: string;
  readonly address?: string;
  /** In words, for people. */
  readonly who: string;
  readonly count: number;
}
export interface ProposedPort {
  readonly port: number;
  readonly protocol: "tcp" | "udp";
  /** The resource's `protocol`; undefined: the agent decides by each connection's first bytes. */
  readonly says: "TCP" | "UDP" | "HTTP" | "HTTP2" | "TLS" | undefined;
  /** The evidence for `says`, in words. */
  readonly why: string;
  readonly program: string;
  readonly callers: readonly Caller[];
  /** Too many callers to name. */
  readonly isOpen: boolean;
}
export interface ProposedService {
  readonly name: string;
  /** The evidence for `name`, in words. */
  readonly why: string;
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
  readonly what: string;
  readonly why: string;
}
export interface Proposal {
  readonly workloads: readonly ProposedWorkload[];
  readonly leftAlone: readonly Excluded[];
}

/** Times in ISO 8601. */
export interface ObservationPeriod {
  readonly host: string;
  readonly from: string;
  readonly until: string;
}

/** GET /v1/adoption/proposal */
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
