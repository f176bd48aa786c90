// Implements `meshctl cluster connect`: checks the cluster, then stores its token and its resource.

import { type Command, Option } from "commander";
import type { KubernetesClusterSpec } from "#agent/api/ironmesh/kubernetes-cluster.ts";
import { typeOf } from "#agent/api/kinds.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { linesOf } from "#cli/base/safe-text.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { type Change, runChange } from "#cli/change/change-flow.ts";
import { withChangeOptions } from "#cli/change/change-options.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  type OptionsOf,
} from "#cli/client/command-context.ts";
import type { ServerClient } from "#cli/client/server-client.ts";
import { examples } from "#cli/help/help.ts";
import { readCredentials } from "./credentials.ts";
import { rbacText } from "./rbac.ts";
import { clusterReport } from "./report.ts";

const SYNC_WITHIN_MS = 60_000;
const POLL_MS = 200;

export const collectNames = (text: string, earlier: string[] = []) => [
  ...new Set([...earlier, ...text.split(",")]),
];

const defineConnect = (cluster: Command) =>
  withChangeOptions(cluster.command("connect"))
    .summary("configure the connection to a cluster, after checking it")
    .description(
      "Checks the token's permissions, the trust domain, the root and the hosts' route to a pod. After an error it changes nothing. Otherwise it stores the token and a KubernetesCluster, which all config servers follow at once. A second run replaces the settings if it names namespaces, and the token if it names one.",
    )
    .argument("<name>", "name of the cluster in the mesh")
    .option(
      "-n, --namespace <names>",
      "discover the Services of these namespaces, and trust their pods; separated by commas",
      collectNames,
    )
    .option(
      "--cidr <cidrs>",
      "address ranges of the cluster's pods and Services, separated by commas; required with --namespace",
      collectNames,
    )
    .option(
      "--client-namespace <names>",
      "trust the pods of these namespaces too, without discovery",
      collectNames,
    )
    .option(
      "--export <names>",
      "export the services with `export: true` of these mesh namespaces",
      collectNames,
    )
    .option("--selector <labels>", "discover only Services with these labels, in kubectl's syntax")
    .option("--mesh-namespace <name>", "put all discovered services into this mesh namespace")
    .option("--istio-namespace <name>", "namespace of istiod (default: istio-system)")
    .addOption(
      new Option("--no-istio", "trust no pod, and compare no root or trust domain").conflicts([
        "clientNamespace",
        "export",
      ]),
    )
    .option(
      "--kubeconfig <file>",
      "let kubectl read the address, the CA and the service account's token",
    )
    .option("--kube-context <name>", "like --kubeconfig, with this context of kubectl")
    .option("--api-server <url>", "address at which the config servers reach the API server")
    .option("--ca-file <file>", "file with the API server's PEM CA (default: the system's roots)")
    .option("--token-file <file>", "file with a service account's token, or - for standard input")
    .option("--print-rbac", "print the least RBAC for these settings, and exit")
    .addOption(
      new Option("--skip-check <checks...>", "connect although these checks fail").choices([
        "route",
        "root",
        "trust-domain",
      ]),
    );
type ConnectOptions = OptionsOf<typeof defineConnect>;

export const addConnect: AddCommand = (cluster, cli) => {
  const command = defineConnect(cluster).action((name, options) => connect(cli, name, options));
  examples(
    command,
    "meshctl cluster connect prod -n shop --cidr 10.244.0.0/16,10.96.0.0/12 --print-rbac | kubectl apply -f -",
    "meshctl cluster connect prod -n shop --cidr 10.244.0.0/16,10.96.0.0/12 --kubeconfig ~/.kube/config",
    "meshctl cluster connect prod --token-file new-token",
  );
};

async function connect(cli: CommandContext, name: string, options: ConnectOptions): Promise<void> {
  const { terminal } = cli;
  const chosen = chosenSpec(options);
  // The RBAC of a new cluster needs no login.
  const spec =
    (options.printRbac && chosen) || (await withStored(clientOf(cli, options), name, chosen));
  const document = {
    ...typeOf("KubernetesCluster"),
    metadata: { name, namespace: ROOT_NAMESPACE },
    spec,
  };
  await requireValid(document);
  if (options.printRbac) return terminal.out(linesOf(await rbacText(name, spec)));
  const client = clientOf(cli, options);
  const routes = client.v1.clusters[":name"];
  const failForRbac = async (reason: string) => {
    terminal.out(linesOf(await rbacText(name, spec)));
    return new CommandFailure(
      `nothing was changed: ${reason}`,
      "apply the printed RBAC with `kubectl apply -f -`, and run this command again",
    );
  };
  const credentials = await readCredentials(terminal, name, options);
  if (credentials === "no_account")
    throw await failForRbac("the cluster has no token for the mesh's service account");
  const { findings } = await routes.check.$post({ param: { name }, json: { spec, credentials } });
  terminal.err(await clusterReport(findings, terminal));
  const skipped: readonly string[] = options.skipCheck ?? [];
  const failed = findings.find(({ level, check }) => level === "error" && !skipped.includes(check));
  if (failed?.check === "permissions") throw await failForRbac("the token lacks permissions");
  if (failed)
    throw new CommandFailure(
      `nothing was changed: the ${failed.check} check failed`,
      "follow the steps above, and run this command again",
    );
  const change: Change = {
    send: (query) => client.v1.apply.$post({ json: { documents: [document] }, query }),
  };
  if (chosen) await runChange(terminal, client, change, options);
  if (credentials !== undefined && !options.dryRun) {
    const { isChanged } = await routes.credentials.$put({ param: { name }, json: credentials });
    terminal.err(`the token is ${isChanged ? "stored" : "unchanged"}`);
  }
  if (spec.discovery && !options.dryRun) await awaitSource(terminal, client, name);
}

/** Undefined: the options name no namespace, so the stored settings stay. */
function chosenSpec(options: ConnectOptions): KubernetesClusterSpec | undefined {
  const {
    namespace: namespaces,
    clientNamespace = [],
    selector,
    meshNamespace,
    istioNamespace,
  } = options;
  if (namespaces === undefined && (options.cidr ?? selector ?? meshNamespace ?? !options.istio))
    throw usage("--cidr, --selector, --mesh-namespace and --no-istio need --namespace");
  const trustedNamespaces = [...new Set([...(namespaces ?? []), ...clientNamespace])];
  if (trustedNamespaces.length === 0) {
    if ((options.export ?? istioNamespace) === undefined) return undefined;
    throw usage(
      "these options replace all settings, and name no trusted namespace",
      "add --namespace or --client-namespace",
    );
  }
  return {
    ...(options.istio && { trustedNamespaces }),
    ...(istioNamespace && { istioNamespace }),
    ...(namespaces && {
      discovery: {
        namespaces,
        cidrs: requireCidrs(options),
        ...(selector && { labelSelector: selector }),
        ...(meshNamespace && { meshNamespace }),
      },
    }),
    ...(options.export && { export: { namespaces: options.export } }),
  };
}

function requireCidrs({ cidr }: ConnectOptions): string[] {
  if (cidr !== undefined) return cidr;
  throw usage(
    "--namespace needs --cidr, which limits the addresses that the cluster can claim",
    "add the ranges of its pods and Services, such as --cidr 10.244.0.0/16,10.96.0.0/12",
  );
}

/** Retains the export's fields that have no option, because pods use its addresses. */
async function withStored(
  client: ServerClient,
  name: string,
  chosen: KubernetesClusterSpec | undefined,
): Promise<KubernetesClusterSpec> {
  const { clusters } = await client.v1.clusters.$get();
  const stored = clusters.find((cluster) => cluster.name === name)?.spec;
  if (chosen?.export) return { ...chosen, export: { ...stored?.export, ...chosen.export } };
  const spec = chosen ?? stored;
  if (spec !== undefined) return spec;
  throw new CommandFailure(
    `cluster ${name} is not connected yet`,
    "name its namespaces with --namespace",
  );
}

async function requireValid(document: object): Promise<void> {
  const { checkResource } = await import("#agent/api/parse-resource.ts");
  const problem = checkResource(document).problems.find(({ severity }) => severity === "error");
  if (problem) throw usage(`the cluster's ${problem.path} ${problem.reason}`);
}

async function awaitSource(terminal: Terminal, client: ServerClient, name: string): Promise<void> {
  for (const untilMs = terminal.nowMs() + SYNC_WITHIN_MS; ; await terminal.sleep(POLL_MS)) {
    const { sources = [] } = await client.v1.status.$get();
    const source = sources.find((listed) => listed.name === name);
    if (source?.state === "synced") {
      for (const note of source.notes) terminal.err(`warning: ${note}`);
      return terminal.err(
        `cluster ${name} is connected; services: ${source.services}, endpoints: ${source.endpoints}`,
      );
    }
    if (terminal.nowMs() > untilMs)
      throw new CommandFailure(
        `cluster ${name} is stored, but not in sync: ${source?.problem ?? "the server still reads it"}`,
        source?.hint ?? "watch `meshctl status`",
      );
  }
}
