// Implements `meshctl rollout`: shows, pauses, promotes and aborts progressive rollouts.

import {
  ROLLOUT_ACTIONS,
  type RolloutAction,
  type RolloutView,
  type VersionFigures,
} from "#agent/api/ironmesh/rollout-status.ts";
import { EXIT_ROLLED_BACK } from "#agent/api/operator/change-phases.ts";
import { DEFAULT_NAMESPACE } from "#agent/api/schema/constants.ts";
import { versionText } from "#agent/api/summary.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { STAGED_CHANGES } from "#cli/change/staged-change.ts";
import {
  type AddCommand,
  type CommandContext,
  clientOf,
  contextOption,
  type OutputOptions,
  outputOption,
  type ServerOptions,
} from "#cli/client/command-context.ts";
import { waitForDelivery } from "#cli/client/wait-for-agents.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration } from "#cli/output/output.ts";
import { msText } from "#cli/output/traffic-tables.ts";
import { addPendingCommands } from "./pending-commands.ts";

interface RolloutOptions extends OutputOptions, ServerOptions {
  readonly namespace?: string;
}

const VERBS: Readonly<Record<RolloutAction, string>> = {
  pause: "pause a rollout at its current traffic split",
  promote: "advance a rollout to its next step, even if paused or rolled back",
  abort: "send all traffic back to the old version",
};

export const addRollout: AddCommand = (program, cli) => {
  const rollout = program
    .command("rollout")
    .summary("show and control canary rollouts and staged changes")
    .description(
      "A Rollout resource shifts traffic from one version of a service to the next in steps. Create one with `meshctl apply`.",
    );
  const status = rollout
    .command("status")
    .summary("show each rollout's progress and the metrics of both versions")
    .argument("[name]", "show only this Rollout, and exit with 3 if it was rolled back")
    .option("-n, --namespace <name>", "show only this namespace (default: all)")
    .addOption(outputOption())
    .addOption(contextOption())
    .action((name, options) => show(cli, name, options));
  examples(status, "meshctl rollout status", "meshctl rollout status reviews -o json");
  for (const action of ROLLOUT_ACTIONS) {
    const command = rollout
      .command(action)
      .summary(VERBS[action])
      .argument("<name>", "name of the Rollout")
      .option("-n, --namespace <name>", "namespace of the Rollout", DEFAULT_NAMESPACE)
      .addOption(outputOption())
      .addOption(contextOption())
      .action((name, options) => steer(cli, name, action, options));
    examples(command, `meshctl rollout ${action} reviews`);
  }
  const stage = rollout
    .command("stage")
    .summary("show and control staged changes")
    .description(
      "If a change gives live calls new settings, `meshctl apply` sends it to a few hosts and then to all. It is rolled back if it harms traffic, or if no call shows that it works. The config servers run it, also after the command has ended.",
    );
  addPendingCommands(stage, cli, STAGED_CHANGES);
};

async function show(
  cli: CommandContext,
  name: string | undefined,
  options: RolloutOptions,
): Promise<void> {
  const { rollouts } = await clientOf(cli, options).v1.rollouts.$get();
  const selected = rollouts.filter((one) => {
    const [namespace, own] = one.name.split("/");
    return (options.namespace ?? namespace) === namespace && (name ?? own) === own;
  });
  if (name !== undefined && selected.length === 0) {
    const known = rollouts.map((one) => one.name).join(", ");
    throw new CommandFailure(`there is no Rollout ${name}; there are ${known || "none"}`);
  }
  if (name !== undefined && selected.some(({ phase }) => phase === "rolled_back"))
    cli.setExitCode(EXIT_ROLLED_BACK);
  const nowMs = Date.now();
  await print(cli.terminal, options.output, selected, () => ({
    columns: ["rollout", "phase", "new gets", "for", "old version", "new version", "why"],
    rows: selected.map((one) => [
      one.name,
      one.phase,
      `${one.weight} %`,
      shortDuration(nowMs - one.sinceMs),
      `${versionText(one.from)}: ${figuresText(one.before)}`,
      `${versionText(one.to)}: ${figuresText(one.now)}`,
      whyText(one),
    ]),
    empty: "no rollouts: apply a Rollout, see /usr/share/doc/ironmesh/docs/examples/rollout.yaml",
  }));
}

const whyText = ({ reason, waitsFor }: RolloutView): string =>
  waitsFor === undefined ? reason : `waits for ${waitsFor}`;

const figuresText = ({ requests, successRatio = 1, p95Ms }: VersionFigures): string =>
  requests === 0
    ? "no requests"
    : `${requests} requests, ${Math.floor(successRatio * 10_000) / 100} % good, p95 ${msText(p95Ms)}`;

async function steer(
  cli: CommandContext,
  name: string,
  action: RolloutAction,
  { namespace = DEFAULT_NAMESPACE, ...options }: RolloutOptions,
): Promise<void> {
  const client = clientOf(cli, options);
  const status = await client.v1.rollouts[":namespace"][":name"].$post({
    param: { namespace, name },
    json: { action },
  });
  await print(
    cli.terminal,
    options.output,
    status,
    `${namespace}/${name} is ${status.phase}: ${status.reason}`,
  );
  await waitForDelivery(client, cli.terminal);
}
