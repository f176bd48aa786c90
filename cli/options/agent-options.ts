// Parses the arguments of `meshctl agent`, and of commands that must see the host as the agent does.
// Uses the runtime's own parseArgs, so that an agent does not load the CLI's packages.
import { resolve } from "node:path";
import { parseArgs } from "node:util";
import {
  AGENT_OPTIONS,
  type AgentOptions,
  DEMO_OPTIONS,
  HTTP_OPTIONS,
} from "#agent/api/options/agent-options.ts";
import {
  type GivenOptions,
  isSwitch,
  type OptionRow,
  optionHelp,
  optionName,
  parseOptions,
} from "#agent/api/options/option-table.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { isDemoAddress } from "#agent/contracts/hosts/demo-address.ts";
import { orUsage, usage } from "#cli/base/failure.ts";
import { withConfigFile } from "./config-file.ts";

const ROWS: OptionRow[] = Object.values({ ...AGENT_OPTIONS, ...HTTP_OPTIONS, ...DEMO_OPTIONS });

/** Throws a usage error. It does not inspect the host. */
export function parseAgentOptions(args: readonly string[]): AgentOptions {
  const typed = splitArgs(args);
  const given = withConfigFile(ROWS, typed, typed["config"]?.[0]);
  for (const name of ["config", "output-certs"])
    if ((given[name]?.length ?? 0) > 1) throw usage(`--${name} may be given only once`);
  const values = orUsage(parseOptions(AGENT_OPTIONS, given));
  const { address, ports } = orUsage(parseOptions(DEMO_OPTIONS, given));
  const options = {
    ...values,
    upgradeDrainMs: values.upgradeDrainMs ?? Number.POSITIVE_INFINITY,
    http: orUsage(parseOptions(HTTP_OPTIONS, given)),
    demo:
      address === undefined && ports.length === 0 ? undefined : { address: address ?? "", ports },
    args: ["agent", ...args],
    reread: () => tryParsing(args),
  };
  checkCombinations(options);
  return options;
}

function tryParsing(args: readonly string[]): Result<AgentOptions, string> {
  try {
    return ok(parseAgentOptions(args));
  } catch (error) {
    return err(messageOf(error));
  }
}

/** The flags and description of each documented option, or only of those in `names`. */
export const agentOptionHelp = (names: readonly string[] = ROWS.map(optionName)) =>
  ROWS.filter((row) => row.help && names.includes(optionName(row))).map(optionHelp);

function splitArgs(args: readonly string[]): GivenOptions {
  const options = Object.fromEntries(
    ROWS.map((row) => [
      optionName(row),
      { type: isSwitch(row) ? "boolean" : "string", multiple: true } as const,
    ]),
  );
  try {
    const given = Object.entries(parseArgs({ args: [...args], options }).values);
    return Object.fromEntries(
      given.map(([name, texts = []]) => [name, texts.filter((text) => typeof text === "string")]),
    );
  } catch (error) {
    throw usage(messageOf(error), "`meshctl agent --help` lists the options");
  }
}

function checkCombinations(options: AgentOptions): void {
  const { mode, excludeUids, excludeCidrs, excludePorts, demo } = options;
  // The redirect would reject these too, but later and less visibly.
  if (mode === "declared" && excludeUids.length + excludeCidrs.length + excludePorts.length > 0)
    throw usage(
      "--exclude-* requires --mode all, because --mode declared redirects only declared traffic",
    );
  if (`${resolve(options.logDir)}/`.startsWith(`${resolve(options.stateDir)}/`))
    throw usage(
      "--log-dir must be outside of --state-dir, so that no log can replace the agent's state",
    );
  // Keeps a production agent out of the demo's rootless mode.
  const isDemo = options.redirect === "none" && options.workers === 1 && !options.config;
  if (demo !== undefined && !(isDemo && isDemoAddress(demo.address)))
    throw usage(
      "--insecure-demo-* needs --insecure-demo-address in 127.77.0.0/16, --redirect none, --workers 1, and no --config",
      "only `meshctl demo` sets these options: remove them",
    );
}
