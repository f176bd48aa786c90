// Reads the state of Ironmesh's systemd units on this host.
import { existsSync } from "node:fs";
import { runProgram } from "#agent/io/program.ts";
import { isPackagedFile } from "#cli/service/packaged.ts";
import { isSystemdHost } from "#cli/service/system.ts";
import { AGENT_FILES } from "#cli/service/unit-files.ts";

export interface Unit {
  readonly name: string;
  /** `active`, `failed`, `inactive`, `activating` */
  readonly active: string;
  /** `enabled`, `disabled` */
  readonly enabled: string;
  /** `success`, `exit-code`, `watchdog` */
  readonly result: string;
  readonly restarts: number;
}

/** Resolves to undefined without systemd, or without any unit of ours. */
export async function readUnits(timeoutMs: number): Promise<readonly Unit[] | undefined> {
  const names = AGENT_FILES.filter(
    ({ path }) => /[^@]\.service$/.test(path) && (existsSync(path) || isPackagedFile(path)),
  ).map(({ source }) => source);
  if (!isSystemdHost() || names.length === 0) return undefined;
  const fields = "Id,ActiveState,UnitFileState,Result,NRestarts";
  const output = await runProgram(
    ["systemctl", "show", `--property=${fields}`, ...names],
    timeoutMs,
  );
  return output.code === 0 ? parseUnits(output.stdout) : undefined;
}

export function parseUnits(text: string): readonly Unit[] {
  return parseProperties(text).map((fields) => ({
    name: fields.get("Id") ?? "",
    active: fields.get("ActiveState") ?? "",
    enabled: fields.get("UnitFileState") ?? "",
    result: fields.get("Result") ?? "",
    restarts: Number(fields.get("NRestarts") ?? 0),
  }));
}

/** Parses the output of `systemctl show` into one map for each unit. */
export function parseProperties(text: string): readonly ReadonlyMap<string, string>[] {
  const blocks = text.trim().split("\n\n");
  return blocks.map((block) => new Map(block.split("\n").map(propertyOf)));
}

function propertyOf(line: string): [string, string] {
  const at = line.indexOf("=");
  return at < 0 ? [line, ""] : [line.slice(0, at), line.slice(at + 1)];
}
