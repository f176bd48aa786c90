// Predicts whether a caller of another trust domain reaches a port at all. The data path rejects it
// before authorization, which would take it for a member.
import type { InboundPort } from "#agent/policy/local-workload.ts";
import { foreignDomainOf, trustDomainOf } from "./identity-parts.ts";

/**
 * The caller's trust domain, if that is foreign and the port is not exported to it. `called` is the
 * workload's identity, and `service` the canonical host that the caller's agent names.
 */
export function unexportedTo(
  caller: string | undefined,
  called: string,
  { exports = [] }: InboundPort,
  service: string | undefined,
): string | undefined {
  const domain = foreignDomainOf(caller, trustDomainOf(called) ?? "");
  const isExported = exports.some(
    (one) => one.partner === domain && one.service === (service ?? one.service),
  );
  return isExported ? undefined : domain;
}
