// Plans the chains that check who owns a handshake on the agent's ports. They change with the
// workloads, so they belong to the redirect rather than to the guard's tables.

import type { RedirectInput } from "./input.ts";
import { unreachable } from "./nfqueue.ts";
import { exempt, listenerPorts, ownerRules, rangesOf, tcp } from "./parts.ts";
import { type Chain, type ChainName, type Match, type Rule, spanOf } from "./rules.ts";

/**
 * Checks only the SYN-ACK, because a closed socket's last bytes and a kernel's RST have no owner
 * and must pass. On the wildcard ports a SYN-ACK without a socket (a SYN cookie) passes too, or a
 * SYN flood would cut the agent off.
 */
export function planGuard(input: RedirectInput, withDns: boolean): Chain[] {
  const loopback = withDns
    ? [...listenerPorts(input), [input.dnsPort, input.dnsPort] as const]
    : listenerPorts(input);
  const open = rangesOf([input.inboundPort, input.containerPort, input.meshPort]);
  const toAgent = listenerPorts(input).map(
    (range): Rule => ({
      matches: [tcp, { is: "syn" }, { is: "redirected_to", range }],
      verdict: { is: "call", chain: "clients" },
      why: "redirected to a listener",
    }),
  );
  const fromAgent: Rule[] = [
    {
      matches: [
        tcp,
        { is: "synack" },
        { is: "out_loopback" },
        { is: "from_ports", ports: loopback },
      ],
      verdict: { is: "reset" },
      why: "another user on a listener port",
    },
    {
      matches: [
        tcp,
        { is: "synack" },
        { is: "from_ports", ports: open },
        { is: "not_uid", uid: input.agentUid },
      ],
      verdict: { is: "reset" },
      why: "another user on an agent port",
    },
  ];
  const call = (match: Match, chain: ChainName): Rule => ({
    matches: [tcp, match],
    verdict: { is: "call", chain },
    why: "ports of the agent",
  });
  return [
    { name: "guard_to_agent", table: "filter", entry: undefined, rules: toAgent },
    { name: "guard_from_agent", table: "filter", entry: undefined, rules: fromAgent },
    {
      name: "guard",
      table: "filter",
      entry: { hook: "output", matches: [tcp, { is: "handshake" }] },
      rules: [
        exempt(input),
        unreachable,
        call({ is: "redirected_to_ports", range: spanOf(listenerPorts(input)) }, "guard_to_agent"),
        call({ is: "from_ports", ports: [spanOf([...loopback, ...open])] }, "guard_from_agent"),
      ],
    },
  ];
}

/**
 * Checks the socket's owner again, after conntrack. Conntrack keeps a redirect for some seconds
 * after its socket is gone. Another user that reuses the port would otherwise reach the previous
 * owner's listener.
 */
export function planCallers(input: RedirectInput): Chain {
  const to = (port: number): Match => ({ is: "redirected_to_ports", range: [port, port] });
  const leave = { is: "return" } as const;
  const others = "a listener of another workload";
  const owners = ownerRules(input, tcp, (port) => ({ is: "redirect", port }));
  // A socket has one uid, so all users can pass before the first is reset. Other owners overlap.
  const isOfUser = ({ matches }: Rule): boolean =>
    matches.some((match) => match.is === "owner" && match.owner.is === "uid");
  const groups = Map.groupBy(owners, (rule, i) => (isOfUser(rule) ? "users" : i));
  const rules = [...groups.values()].flatMap((group): Rule[] => [
    ...group.flatMap(({ verdict, ...rule }) =>
      verdict.is === "redirect"
        ? { ...rule, matches: [...rule.matches, to(verdict.port)], verdict: leave }
        : [],
    ),
    ...group.map((rule): Rule => ({ ...rule, verdict: { is: "reset" }, why: others })),
  ]);
  rules.push(
    { matches: [tcp, to(input.hostListenerPort)], verdict: leave, why: "other processes" },
    { matches: [tcp], verdict: { is: "reset" }, why: others },
  );
  return { name: "clients", table: "filter", entry: undefined, rules };
}
