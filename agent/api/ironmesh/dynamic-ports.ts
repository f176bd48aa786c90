// Parses a Workload's `dynamicPorts`. Agents load this file, so it imports no schema.
import { OUTBOUND_PORT_FIRST } from "#agent/api/schema/constants.ts";
import { type PortRange, subtractRanges } from "#agent/base/net/port-ranges.ts";

/** SSH and the mesh's own ports must not depend on a responsive agent. */
const NEVER_DYNAMIC: readonly PortRange[] = [
  [22, 22],
  [OUTBOUND_PORT_FIRST, 15_053],
  [15_946, 15_947],
];

/** The ports of `ALL` or `FIRST-LAST`, in ascending order. Empty for any other text. */
export function dynamicRangesOf(text = ""): readonly PortRange[] {
  const found = /^([1-9]\d{0,4})-([1-9]\d{0,4})$/.exec(text === "ALL" ? "1-65535" : text);
  const [first, last] = [Number(found?.[1]), Number(found?.[2])];
  return first <= last && last <= 65_535 ? subtractRanges([[first, last]], NEVER_DYNAMIC) : [];
}
