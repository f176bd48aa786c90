// Reads a cluster's address, CA and token. kubectl interprets a kubeconfig, with its login plug-ins.
// The kubeconfig's own user only reads the service account's token, and never reaches the servers.
import { runProgram } from "#agent/io/program.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import { readInput } from "#cli/base/input-files.ts";
import { readSecret } from "#cli/base/secret.ts";
import type { Terminal } from "#cli/base/terminal.ts";
import { accountOfCluster } from "./rbac.ts";

/** A login plug-in may wait for a browser. */
const KUBECTL_TIMEOUT_MS = 120_000;
const TOKEN_WITHIN_MS = 10_000;
const POLL_MS = 1_000;
const WITHOUT_KUBECTL = "or give --api-server, --ca-file and --token-file instead of --kubeconfig";

interface CredentialOptions {
  readonly kubeconfig?: string;
  readonly kubeContext?: string;
  readonly apiServer?: string;
  readonly caFile?: string;
  readonly tokenFile?: string;
}

/** Undefined: the options name none. `no_account`: the cluster lacks the service account's Secret. */
export async function readCredentials(
  terminal: Terminal,
  cluster: string,
  options: CredentialOptions,
) {
  const { apiServer, caFile, tokenFile } = options;
  const ca = caFile === undefined ? undefined : await readInput(caFile, terminal);
  const given =
    tokenFile === undefined ? undefined : await readSecret(terminal, "token", tokenFile);
  if ((options.kubeconfig ?? options.kubeContext) === undefined) {
    if (given !== undefined) return { address: apiServer, ca, token: given };
    if ((apiServer ?? ca) === undefined) return undefined;
    throw usage("a new address or CA needs the token again", "add --token-file or --kubeconfig");
  }
  const fields = "{.clusters[0].cluster.server} {.clusters[0].cluster.certificate-authority-data}";
  const view = await kubectl(options, ["config", "view", "--minify", "--flatten"], fields);
  const [server, caData = ""] = view.split(" ");
  const token = given ?? (await awaitToken(terminal, cluster, options));
  if (token === undefined) return "no_account" as const;
  return { address: apiServer ?? server, ca: ca ?? (atob(caData) || undefined), token };
}

/** The token controller fills the Secret shortly after its creation. Undefined: there is no Secret. */
async function awaitToken(terminal: Terminal, cluster: string, options: CredentialOptions) {
  const { name, namespace } = accountOfCluster(cluster);
  const getSecret = ["get", "secret", name, `--namespace=${namespace}`, "--ignore-not-found"];
  for (const untilMs = terminal.nowMs() + TOKEN_WITHIN_MS; ; await terminal.sleep(POLL_MS)) {
    const secret = await kubectl(options, getSecret, "{.metadata.name} {.data.token}");
    const [foundName, token] = secret.split(" ");
    if (!foundName) return undefined;
    if (token) return atob(token);
    if (terminal.nowMs() >= untilMs)
      throw new CommandFailure(
        `nothing was changed: the Secret ${namespace}/${name} exists, but has no token after ${TOKEN_WITHIN_MS / 1_000} s`,
        `check the token controller of kube-controller-manager, or add --token-file with an expiring token from \`kubectl create token ${name} -n ${namespace}\``,
      );
  }
}

async function kubectl(
  { kubeconfig, kubeContext }: CredentialOptions,
  args: readonly string[],
  jsonPath: string,
) {
  const command = [
    ...["kubectl", ...args, `--output=jsonpath=${jsonPath}`],
    ...(kubeconfig === undefined ? [] : [`--kubeconfig=${kubeconfig}`]),
    ...(kubeContext === undefined ? [] : [`--context=${kubeContext}`]),
  ];
  // The default environment extends PATH in the syntax of Linux.
  const { code, stdout, stderr, error } = await runProgram(command, KUBECTL_TIMEOUT_MS, {
    env: process.env,
  });
  if (code === 0) return stdout;
  if (error) throw new CommandFailure("cannot run kubectl", `install it, ${WITHOUT_KUBECTL}`);
  const reason = stderr.trim().split("\n").at(-1);
  throw new CommandFailure(`kubectl failed: ${reason}`, `correct that, ${WITHOUT_KUBECTL}`);
}
