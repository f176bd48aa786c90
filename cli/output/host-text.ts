// Formats a host's status for `meshctl status` and `meshctl host describe`.
import type { HostStatus, MeshStatus } from "../../agent/api/operator/operator-api.ts";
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

export function configVersionText(host: HostStatus, status: MeshStatus): string {
  const closed = (host.failClosed ?? []).map(
    ({ document, unknown }) => `${document} (${unknown.join(", ")})`,
  );
  const unstored = host.storageProblem === undefined ? "" : `, NOT STORED: ${host.storageProblem}`;
  const version = `${runningVersion(host, status)}${unstored}`;
  return closed.length === 0 ? version : `${version}, FAIL-CLOSED: ${closed.join("; ")}`;
}

function runningVersion({ ackedVersion, nack }: HostStatus, { version }: MeshStatus): string {
  if (nack !== undefined)
    return `${ackedVersion ?? "none"}, REFUSED ${nack.version}: ${nack.reasons.join("; ")}`;
  if (ackedVersion === undefined) return "none";
  return ackedVersion >= version ? String(ackedVersion) : `${ackedVersion}, behind ${version}`;
}
