// Implements `meshctl cluster list`, `check` and `disconnect`.
import { typeOf } from "#agent/api/kinds.ts";
import { ROOT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { CommandFailure, EXIT_FAILED } from "#cli/base/failure.ts";
import { type Change, runChange } from "#cli/change/change-flow.ts";
import { withChangeOptions } from "#cli/change/change-options.ts";
import {
  type AddCommand,
  clientOf,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { examples } from "#cli/help/help.ts";
import { print } from "#cli/output/output.ts";
import { CLUSTER_LABEL } from "./rbac.ts";
import { clusterReport } from "./report.ts";

export const addClusterList: AddCommand = (cluster, cli) => {
  const command = cluster
    .command("list")
    .summary("list the clusters and their namespaces")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { clusters } = await clientOf(cli, options).v1.clusters.$get();
      await print(cli.terminal, options.output, clusters, () => ({
        columns: ["name", "api server", "trusted", "discovered", "exported"],
        rows: clusters.map(({ name, address = "-", spec }) => [
          name,
          address,
          ...[spec?.trustedNamespaces, spec?.discovery?.namespaces, spec?.export?.namespaces].map(
            (namespaces) => namespaces?.join(", ") || "-",
          ),
        ]),
        empty: "no cluster is connected; `meshctl cluster connect` adds one",
      }));
    });
  examples(command, "meshctl cluster list");
};

export const addClusterCheck: AddCommand = (cluster, cli) => {
  const command = cluster
    .command("check")
    .summary("diagnose a connected cluster")
    .description(
      "Checks the token, the trust domain, the root and the hosts' route to a pod. It changes nothing. Exits with 1 if it finds an error.",
    )
    .argument("<name>", "name of the cluster")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (name, options) => {
      const routes = clientOf(cli, options).v1.clusters[":name"];
      const { findings } = await routes.check.$post({ param: { name }, json: {} });
      if (findings.some(({ level }) => level === "error")) cli.setExitCode(EXIT_FAILED);
      await print(
        cli.terminal,
        options.output,
        { findings },
        await clusterReport(findings, cli.terminal),
      );
    });
  examples(command, "meshctl cluster check prod");
};

export const addDisconnect: AddCommand = (cluster, cli) => {
  const command = withChangeOptions(cluster.command("disconnect"))
    .summary("remove a cluster's trust, services, exports and token")
    .argument("<name>", "name of the cluster")
    .action(async (name, options) => {
      const client = clientOf(cli, options);
      const { clusters } = await client.v1.clusters.$get();
      if (!clusters.some((listed) => listed.name === name))
        throw new CommandFailure(`no cluster is named ${name}`, "see `meshctl cluster list`");
      const key = { ...typeOf("KubernetesCluster"), namespace: ROOT_NAMESPACE, name };
      const json = { documents: [], delete: [key], ignoresNotFound: true };
      // The cluster's services go too, and the command line does not name them.
      const change: Change = {
        isPrune: true,
        send: (query) => client.v1.apply.$post({ json, query }),
      };
      await runChange(cli.terminal, client, change, options);
      if (options.dryRun) return;
      const { isChanged } = await client.v1.clusters[":name"].credentials.$delete({
        param: { name },
      });
      if (isChanged)
        cli.terminal.err(
          `next: revoke the token with \`kubectl delete -A -l ${CLUSTER_LABEL}=${name} serviceaccount,secret,role,rolebinding,clusterrole,clusterrolebinding\``,
        );
    });
  examples(command, "meshctl cluster disconnect prod");
};
