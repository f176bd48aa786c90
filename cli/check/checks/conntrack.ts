// Checks the fill level of the conntrack table. When it is full, the kernel drops new connections
// of the whole host. Each redirected connection uses its own entry.

import type { Facts } from "#cli/check/facts.ts";
import { type Finding, findingsFor } from "#cli/host/finding.ts";

const { ok, warning, error } = findingsFor("conntrack");

export const SHARE_WARN = 0.7;
export const SHARE_FULL = 0.9;

export function checkConntrack({ kernel: { conntrack } }: Facts): readonly Finding[] {
  if (conntrack === undefined)
    return [ok("table", "connection tracking is not active yet; the redirect enables it")];
  const { count, max, dropped, evicted } = conntrack;
  const share = count / max;
  const figures = `${count} of ${max} conntrack entries are in use (${Math.round(share * 100)} %)`;
  const more = `sysctl -w net.netfilter.nf_conntrack_max=${max * 2} # and in /etc/sysctl.d; 320 bytes each`;
  const findings: Finding[] = [];
  if (share >= SHARE_FULL)
    findings.push(
      error(
        "table-full",
        `${figures}: the kernel will soon drop new connections on this host`,
        more,
      ),
    );
  else if (share >= SHARE_WARN) findings.push(warning("table-full", figures, more));
  if (dropped + evicted > 0)
    findings.push(
      warning(
        "drops",
        `since boot ${dropped} packets were dropped and ${evicted} connections evicted early because the table was full`,
        more,
      ),
    );
  return findings.length > 0 ? findings : [ok("table", figures)];
}
