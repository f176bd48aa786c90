// Implements `meshctl auth pipeline`: binds the claims of CI systems' OIDC tokens to roles.

import { type BoundClaims, claimsText, PIPELINE_PREFIX } from "#agent/api/operator/pipelines.ts";
import { readBoundedText } from "#agent/io/bounded-file.ts";
import { usage } from "#cli/base/failure.ts";
import {
  type AddCommand,
  clientOf,
  collect,
  contextOption,
  outputOption,
} from "#cli/client/command-context.ts";
import { parseSeconds } from "#cli/commands/host-settings.ts";
import { examples } from "#cli/help/help.ts";
import { print, shortDuration } from "#cli/output/output.ts";
import { addRole } from "./operator.ts";

export const addPipeline: AddCommand = (program, cli) => {
  const pipeline = program
    .command("pipeline")
    .summary("configure the login of CI pipelines by their OIDC tokens")
    .description(
      "Binds roles to the OIDC tokens of a CI system, such as GitHub Actions, GitLab CI or Buildkite. A job then runs `meshctl auth login --pipeline NAME`, and stores no secret.",
    );
  for (const add of [addSet, addList, addRemove]) add(pipeline, cli);
};

const addSet: AddCommand = (pipeline, cli) => {
  const command = pipeline
    .command("set")
    .summary("create or replace a pipeline's binding")
    .description(
      "Gives roles to the tokens that have this issuer, this audience and all these claims. One claim must name the repository or its owner. A change ends the pipeline's sessions.",
    )
    .argument("<name>", `name of the pipeline; its operator is ${PIPELINE_PREFIX}NAME`)
    .requiredOption("--issuer <url>", "issuer URL, exactly as in the tokens")
    .requiredOption(
      "--audience <text>",
      "audience that the job requests; use it only for this mesh",
    )
    .requiredOption(
      "--claim <name=value>",
      "required claim; a value may end in *; repeatable, also for other values of one claim",
      collect,
    )
    .requiredOption("--role <role>", "role of the pipeline's sessions; repeatable", addRole)
    .option("--session <duration>", "lifetime of a session, from 1m to 1h", "15m")
    .option(
      "--ca-file <file>",
      "file with the CA certificates that verify the issuer (default: the server's system roots)",
    )
    .addOption(contextOption())
    .action(async (name, options) => {
      const { issuer, audience, role: roles, caFile } = options;
      const json = {
        issuer,
        audience,
        claims: parseClaims(options.claim),
        roles,
        sessionSeconds: parseSeconds("--session", options.session, "1m", "1h"),
        caPem: caFile && readBoundedText(caFile),
      };
      const { isChanged } = await clientOf(cli, options).v1.pipelines[":name"].$put({
        param: { name },
        json,
      });
      cli.terminal.out(`pipeline ${name} ${isChanged ? "configured" : "unchanged"}`);
    });
  examples(
    command,
    "meshctl auth pipeline set shop --issuer https://token.actions.githubusercontent.com --audience mesh.example.com --claim repository_id=4711 --claim ref=refs/heads/main --role write:shop",
  );
};

export function parseClaims(texts: readonly string[]): BoundClaims {
  const claims = new Map<string, string[]>();
  for (const text of texts) {
    const [, name, value = ""] = /^([^=]+)=(.+)$/.exec(text) ?? [];
    if (name === undefined) throw usage(`--claim ${JSON.stringify(text)} must be NAME=VALUE`);
    claims.set(name, [...(claims.get(name) ?? []), value]);
  }
  return Object.fromEntries(claims);
}

const addList: AddCommand = (pipeline, cli) => {
  const command = pipeline
    .command("list")
    .summary("list the pipelines' bindings")
    .addOption(outputOption())
    .addOption(contextOption())
    .action(async (options) => {
      const { pipelines } = await clientOf(cli, options).v1.pipelines.$get();
      await print(cli.terminal, options.output, pipelines, () => ({
        columns: ["pipeline", "roles", "session", "issuer", "audience", "claims"],
        rows: pipelines.map(({ name, roles, sessionSeconds, issuer, audience, claims }) => [
          ...[name, roles.join(", "), shortDuration(sessionSeconds * 1000)],
          ...[issuer, audience, claimsText(claims)],
        ]),
        empty: "no pipeline has a binding: create one with `meshctl auth pipeline set`",
      }));
    });
  examples(command, "meshctl auth pipeline list");
};

const addRemove: AddCommand = (pipeline, cli) => {
  const command = pipeline
    .command("remove")
    .summary("remove a pipeline's binding, and end its sessions")
    .argument("<name>", "name of the pipeline")
    .addOption(contextOption())
    .action(async (name, options) => {
      await clientOf(cli, options).v1.pipelines[":name"].$delete({ param: { name } });
      cli.terminal.out(`removed pipeline ${name}, and ended its sessions`);
    });
  examples(command, "meshctl auth pipeline remove shop");
};
