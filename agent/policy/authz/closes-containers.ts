// Selects the workloads whose containers the guard closes to this host's programs.
import { isOpen } from "#agent/policy/authorization-rules.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";

/** True if a call to its containers' own addresses would avoid STRICT or a policy. */
export const closesContainers = ({ ports, authorization }: LocalWorkload): boolean =>
  ports.length > 0 && (!isOpen(authorization) || ports.some(({ mtls }) => mtls === "strict"));
