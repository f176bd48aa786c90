// Implements `meshctl policy access`: grants, lists and revokes people's access for `meshctl port-forward`.
import { Option } from "commander";
import { duration } from "#agent/api/options/duration-type.ts";
import { readAuthorizationPolicy, titleOf } from "#agent/api/resource.ts";
import { DEFAULT_NAMESPACE, ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { EXPIRES, GROUP_PREFIX, USER_IDENTITY } from "#agent/api/security/user-principals.ts";
import type { Grant } from "#cli/access/grants.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { type Change, runChange } from "#cli/change/change-flow.ts";
import { withChangeOptions } from "#cli/change/change-options.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
  parser,
} from "#cli/client/command-context.ts";
import type { ServerClient } from "#cli/client/server-client.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration } from "#cli/output/output.ts";

const loadGrants = () => import("#cli/access/grants.ts");
const namespaceOption = (of: string) =>
  new Option("-n, --namespace <name>", `namespace of the ${of}`).default(DEFAULT_NAMESPACE);

function parsePrincipal(text: string): string {
  const isGroup = text.startsWith(GROUP_PREFIX) && /^[^*\p{Cc}]{7,256}$/u.test(text);
  if (isGroup || USER_IDENTITY.test(text)) return text;
  throw usage(
    `${JSON.stringify(text)} names no person or group`,
    "write user:NAME, with the name from `meshctl auth whoami`, or group:NAME",
  );
}

function parsePort(text: string): number {
  if (/^[1-9]\d{0,4}$/.test(text) && Number(text) <= 65_535) return Number(text);
  throw usage(`${JSON.stringify(text)} is not a port`, "write a number from 1 to 65535");
}

export const addAccessGrant: AddCommand = (access, cli) => {
  const command = withChangeOptions(access.command("grant"))
    .summary("grant a person or a group access to a service for some time")
    .description(
      "Writes an AuthorizationPolicy that admits the person to `meshctl port-forward` until it expires. Repeating the command sets a new expiry. It fails for a service without an ALLOW policy, because the first one would deny all other clients.",
    )
    .argument("<principal>", "user:NAME or group:NAME", parsePrincipal)
    .argument("<service>", "name of the service")
    .argument(
      "[port]",
      "port that the service's clients use (default: all its TCP ports)",
      parsePort,
    )
    .requiredOption(
      "--for <duration>",
      "how long the access lasts, such as 1h",
      parser("--for", duration("1s", "8760h")),
    )
    .addOption(namespaceOption("service"))
    .action(async (principal, service, port, options) => {
      const client = clientOf(cli, options);
      const { namespace } = options;
      const { outlasting, policyFor } = await loadGrants();
      let outcome = "";
      const change: Change = {
        // The command may wait for another change, which could delete the service's other policies.
        async send(query) {
          const [own, meshWide] = await Promise.all([
            client.v1.resources.$get({ query: { namespace } }),
            storedPolicies(client, ROOT_NAMESPACE),
          ]);
          const expiresAtMs = Date.now() + options.for;
          const request = { principal, service, namespace, port, expiresAtMs };
          const policy = policyFor(request, [...own.resources, ...meshWide]);
          const until = policy.metadata.annotations?.[EXPIRES];
          outcome = `${principal} may reach ${service} until ${until}, by ${titleOf(policy)}`;
          for (const other of outlasting(policy, own.resources))
            outcome += `\n${other.policy} admits it for longer, until ${other.expires ?? "it is revoked"}`;
          return await client.v1.apply.$post({ json: { documents: [policy] }, query });
        },
        table: () => ({ columns: [], rows: [], empty: outcome }),
      };
      await runChange(cli.terminal, client, change, options);
    });
  examples(
    command,
    "meshctl policy access grant user:bob db --for 1h",
    "meshctl policy access grant group:dba db 5432 -n shop --for 8h",
  );
};

async function storedPolicies(client: ServerClient, namespace?: string, name?: string) {
  const query = { kind: "AuthorizationPolicy", namespace, name };
  return (await client.v1.resources.$get({ query })).resources;
}

export const addAccessList: AddCommand = (access, cli) => {
  const command = access
    .command("list")
    .summary("list the policies that admit people, with their expiry")
    .option("-n, --namespace <name>", "show only this namespace")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const policies = await storedPolicies(clientOf(cli, options), options.namespace);
      const [{ grantOf }, nowMs] = [await loadGrants(), Date.now()];
      const grants = policies.flatMap((one) => grantOf(one, nowMs) ?? []);
      await print(cli.terminal, options.output, grants, () => ({
        columns: ["namespace", "policy", "principals", "to", "ports", "expires"],
        rows: grants.map((one) => [
          one.namespace,
          one.policy,
          one.principals.join(", "),
          one.targets.join(", ") || "all",
          one.ports.join(", ") || "all",
          expiryText(one, nowMs),
        ]),
        empty: "no policy admits a person",
      }));
    });
  examples(command, "meshctl policy access list -n shop");
};

function expiryText({ expires, isExpired }: Grant, nowMs: number): string {
  if (expires === undefined) return "never";
  return `${expires} (${isExpired ? "expired" : `in ${shortDuration(Date.parse(expires) - nowMs)}`})`;
}

export const addAccessRevoke: AddCommand = (access, cli) => {
  const command = access
    .command("revoke")
    .summary("revoke a grant now, or remove an expired one")
    .description(
      "Deletes a policy that admits only people, and so ends their open connections. It waits for no other change. If the deletion would open a port, the command empties the policy instead.",
    )
    .argument("<policy>", "name of the policy, from `meshctl policy access list`")
    .addOption(namespaceOption("policy"))
    .addOption(contextOption())
    .action(async (name, options) => {
      const { namespace } = options;
      const client = clientOf(cli, options);
      const [policy] = await storedPolicies(client, namespace, name);
      const grant = policy && (await loadGrants()).grantOf(policy, Date.now());
      if (policy === undefined || grant === undefined)
        throw new CommandFailure(
          `the namespace ${namespace} has no grant ${name}`,
          "`meshctl policy access list` shows the names and namespaces",
        );
      if (grant.isShared)
        throw new CommandFailure(
          `nothing was changed: ${titleOf(policy)} also admits other clients`,
          "remove the person from its `principals`, and apply it",
        );
      const { apiVersion, kind } = policy;
      const urgent = { now: "1", predict: "0" } as const;
      const deletion = { documents: [], delete: [{ apiVersion, kind, namespace, name }] };
      const plan = await client.v1.apply.$post({
        json: deletion,
        query: { ...urgent, dryRun: "1" },
      });
      const isLast = plan.opened !== undefined || plan.weakened !== undefined;
      const { rules: _, ...spec } = readAuthorizationPolicy(policy);
      await client.v1.apply.$post(
        isLast
          ? { json: { documents: [{ ...policy, spec }] }, query: urgent }
          : { json: deletion, query: { ...urgent, planId: plan.planId } },
      );
      cli.terminal.out(`${titleOf(policy)} no longer admits ${grant.principals.join(", ")}`);
      if (isLast)
        cli.terminal.err(
          "warning: it stays without rules, because a port would be open without it",
        );
    });
  examples(command, "meshctl policy access revoke db-user-bob-5c0a91f3");
};
