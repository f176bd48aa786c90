// The generic shape of a resource, before the schema of its kind is applied.
import type { RolloutStatus } from "../ironmesh/rollout-status.ts";

/** A resource as stored: what a person wrote, validated, with defaults not filled in. */
export interface ResourceDocument {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: {
    readonly name: string;
    readonly namespace: string;
    readonly labels?: { readonly [name: string]: string };
    readonly annotations?: { readonly [name: string]: string };
    /** When a server first stored it, as ISO 8601 in UTC. Of two rules for one thing the older holds. Absent: the server of that time did not note it. */
    readonly creationTimestamp?: string;
  };
  readonly spec: unknown;
  /** Of a Rollout, as the server keeps it. */
  readonly status?: RolloutStatus;
}

export type Mapping = { readonly [name: string]: unknown };

export const isMapping = (value: unknown): value is Mapping =>
  typeof value === "object" && value !== null && !Array.isArray(value);
