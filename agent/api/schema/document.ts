// The generic shape of a resource, before the schema of its kind is applied.
import type { RolloutStatus } from "#agent/api/ironmesh/rollout-status.ts";
import type { TrustDomainStatus } from "#agent/api/security/federation.ts";

/** A resource as stored: validated, but otherwise as written, with no defaults filled in. */
export interface ResourceDocument {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: {
    readonly name: string;
    readonly namespace: string;
    readonly labels?: { readonly [name: string]: string };
    readonly annotations?: { readonly [name: string]: string };
    /**
     * When a server first stored it, as ISO 8601 in UTC. Of two conflicting resources, the older
     * wins. Absent: stored by a server that did not record it.
     */
    readonly creationTimestamp?: string;
  };
  readonly spec: unknown;
  /** Maintained by the server. */
  readonly status?: RolloutStatus | TrustDomainStatus;
}

type WithStatus = { readonly status?: ResourceDocument["status"] | undefined };

export const rolloutStatusOf = ({ status }: WithStatus = {}): RolloutStatus | undefined =>
  status && "weight" in status ? status : undefined;

export const trustDomainStatusOf = ({ status }: WithStatus = {}): TrustDomainStatus | undefined =>
  status && "roots" in status ? status : undefined;

export type Mapping = { readonly [name: string]: unknown };

export const isMapping = (value: unknown): value is Mapping =>
  typeof value === "object" && value !== null && !Array.isArray(value);
