// Formats a host's status for `meshctl status` and `meshctl host describe`.
import type { HostStatus, MeshStatus } from "#agent/api/operator/operator-api.ts";
import { clockSkewText, shortDuration } from "./output.ts";

export function hostWarnings(
  { copies = [], flappingAddress, clockAheadMs }: HostStatus,
  nowMs: number,
): string[] {
  const ago = (sinceMs: number): string => `for ${shortDuration(nowMs - sinceMs)}`;
  return [
    ...copies.map(
      ({ address, sinceMs }) =>
        `a copy of this machine at ${address} is refused ${ago(sinceMs)}: \`meshctl join\` there, with a token of its own`,
    ),
    ...(flappingAddress === undefined
      ? []
      : [
          `keeps changing its address ${ago(flappingAddress.sinceMs)}, last seen at ${flappingAddress.address}: this one is kept`,
        ]),
    ...(clockAheadMs === undefined ? [] : [`gets no traffic: ${clockSkewText(clockAheadMs)}`]),
  ];
}

export function certificateText({ certificateExpiresAtMs }: HostStatus, nowMs: number): string {
  if (certificateExpiresAtMs === undefined) return "-";
  const leftMs = certificateExpiresAtMs - nowMs;
  return leftMs > 0 ? `${shortDuration(leftMs)} left` : "EXPIRED";
}

/** A short text for a table's cell. configProblems() has the details. */
export function configVersionText(host: HostStatus, { version }: MeshStatus): string {
  const { isConnected, ackedVersion, nack, storageProblem, failClosed } = host;
  if (!isConnected) return ackedVersion === undefined ? "unknown" : `unknown, last ${ackedVersion}`;
  return [
    `${ackedVersion ?? "none"}`,
    nack ? `REFUSED ${nack.version}` : (ackedVersion ?? version) < version && `behind ${version}`,
    storageProblem !== undefined && "NOT STORED",
    failClosed !== undefined && "FAIL-CLOSED",
  ]
    .filter((part) => part !== false)
    .join(", ");
}

/** Empty for a host without a session, because its state is unknown. */
export function configProblems({
  isConnected,
  nack,
  storageProblem,
  failClosed = [],
}: HostStatus): string[] {
  if (!isConnected) return [];
  return [
    ...(nack?.reasons.map((reason) => `REFUSED ${nack.version}: ${reason}`) ?? []),
    ...(storageProblem === undefined ? [] : [`NOT STORED: ${storageProblem}`]),
    ...failClosed.map(
      ({ document, unknown }) => `FAIL-CLOSED: ${document} (${unknown.join(", ")})`,
    ),
  ];
}
