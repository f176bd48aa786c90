// Derives the fault of a request that has not succeeded from its response code details.

import type { CallFault } from "#agent/contracts/health/call-fault.ts";
import { FAILURES } from "#agent/proxy/upstream/failure.ts";
import type { EndedRequest } from "./access-record.ts";

/** `WORD`, `WORD[NAME]`, or `WORD{REASON}`. */
const DETAILS = /^(?:upstream_reset_before_response_started\{)?(\w+)(?:\[(.*)\]$)?/;

/** Undefined if the app has made the response, or the client has ended the request. */
export function requestFault(
  request: EndedRequest & { readonly fault: CallFault | undefined },
): CallFault | undefined {
  const { fault, details, flags, plan, target, attempts } = request;
  if (fault !== undefined || details === "via_upstream") return fault;
  const [flag] = flags.split(",");
  if (flag === FAILURES.downstream_gone.flag || flag === "DPE") return undefined;
  const [, reason = "", name] = DETAILS.exec(details) ?? [];
  const endpoint = target?.endpoint.id;
  if (flag === "UF")
    return { reason: "connect_failure", subject: endpoint, error: attempts.transportFailure };
  if (flag === "UH" || flag === "UO") return { reason, subject: plan?.cluster?.view.name };
  const isOfEndpoint = flag === "UC" || flag === "UPE" || flag === "UR";
  return { reason, subject: name ?? (isOfEndpoint ? endpoint : plan?.name) };
}
