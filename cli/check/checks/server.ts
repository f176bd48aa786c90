// Checks that this host can reach and authenticate the config server, and is accepted by it.
import { isNamePattern } from "#agent/api/session/join-token.ts";
import { agentOf, type Facts, filesOf, hasJoined } from "#cli/check/facts.ts";
import type { ServerFacts } from "#cli/check/reading/server.ts";
import { AS_ROOT, type Finding, findingsFor } from "#cli/host/finding.ts";

const { ok, warning, error, unseen } = findingsFor("server");

export function checkServer(facts: Facts): readonly Finding[] {
  const { servers } = facts;
  if (servers.length === 0) {
    if (facts.files?.ok === false) return [unseen("reach", "the config server", facts.files.error)];
    if ((filesOf(facts)?.servers.length ?? 0) > 0) return []; // not probed; see the `trust` group
    return [
      hasJoined(facts)
        ? warning("reach", "this host's files name no config server", "meshctl join -")
        : ok(
            "reach",
            "no config server is known before a join; `meshctl check --token -` checks that of a token",
          ),
    ];
  }
  const isAnyReachable = servers.some(({ outcome }) => outcome.is === "answered");
  return [
    ...token(facts),
    ...servers.flatMap((one) => checkOneServer(one, isAnyReachable, facts)),
    ...session(facts),
  ];
}

function token({ token, nowMs }: Facts): readonly Finding[] {
  if (token === undefined) return [];
  const left = token.expiresAtMs - nowMs;
  const target = isNamePattern(token.host) ? "--group GROUP" : `--host ${token.host}`;
  return left > 0
    ? [
        ok(
          "token",
          `the token is for host ${token.host}, for another ${Math.round(left / 60_000)} min`,
        ),
      ]
    : [
        error(
          "token",
          "the token has expired",
          `meshctl host token create ${target} # an operator makes a new one`,
        ),
      ];
}

function checkOneServer(
  { url, outcome }: ServerFacts,
  isAnyReachable: boolean,
  facts: Facts,
): readonly Finding[] {
  switch (outcome.is) {
    case "unreachable":
      return [
        (isAnyReachable ? warning : error)("reach", `${url}: ${outcome.why}`, reachText(url)),
      ];
    case "not_trusted":
      return [
        error(
          "trust",
          `${url} is not the config server that this host trusts: ${outcome.why}`,
          outcome.validMs === undefined
            ? "if the mesh has a new CA that the running agent does not adopt, join again with a new token; otherwise another server has that address"
            : "set the clock first: see below",
        ),
      ];
    case "answered": {
      const { self, refusal } = outcome;
      if (self !== undefined)
        return [
          ok("reach", `${url} knows this host as ${self.host}`),
          ...skew(self.serverVersion, facts),
          ...[self.unreachable ?? []]
            .flat()
            .map(({ message, hint }) => error("mesh-port", `${self.host}: ${message}`, hint)),
          ...(self.caWarnings ?? []).map(({ message, hint }) =>
            warning("ca", `${url}: ${message}`, hint),
          ),
        ];
      // Without a certificate, the server cannot identify this host.
      if (filesOf(facts)?.own === undefined || facts.token !== undefined)
        return facts.files?.ok === false
          ? [unseen("accepted", "this host's membership", AS_ROOT)]
          : [ok("reach", `${url} is reachable, and its certificate is valid`)];
      return [
        error(
          "accepted",
          `${url} does not accept this host as a member: ${refusal}`,
          "meshctl join - # with a new token: meshctl host token create --host HOST",
        ),
      ];
    }
  }
}

function reachText(text: string): string {
  const url = URL.canParse(text) ? new URL(text) : undefined;
  return `check that the server runs and its port is open: nc -vz ${url?.hostname ?? text} ${url?.port || 15_010}`;
}

/** Servers are upgraded before agents. */
function skew(server: string, facts: Facts): readonly Finding[] {
  const agent = agentOf(facts)?.status.agentVersion ?? facts.version;
  return server === agent
    ? [ok("version", `server and agent are both ${agent}`)]
    : [
        warning(
          "version",
          `the server runs ${server}, this host ${agent}`,
          "upgrade both to the same version, the server first",
        ),
      ];
}

function session(facts: Facts): readonly Finding[] {
  const server = agentOf(facts)?.status.server;
  if (server === undefined || server.isConnected) return [];
  return [
    error(
      "session",
      `the agent has no session with ${server.url}: ${server.lastError ?? "it is trying"}; it keeps serving the last good version`,
      "fix the errors above; the agent reconnects within 10 s",
    ),
  ];
}
