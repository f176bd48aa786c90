// Starts the bookstore's programs and the demo's helpers, each inside its host and under its own
// user.

import type { ChildProcess } from "node:child_process";
import {
  type DemoHost,
  ECHO_PORT,
  gatewayOf,
  HOSTS,
  HTTP_PORT,
  hostOf,
  namespaceOf,
  type ProgramName,
  ROUTER,
  UID,
} from "#cli/demo/parts/layout.ts";
import type { LoadConfig } from "#cli/demo/parts/load.ts";
import type { PartName } from "#cli/demo/parts/parts.ts";
import type { ResolverConfig } from "#cli/demo/parts/resolver.ts";
import { SCRIPT_ENVIRONMENT } from "./executable.ts";
import { EXECUTABLE_IN_HOST, type Lab } from "./lab.ts";
import { outboundTarget, rootlessEnvironment } from "./rootless.ts";
import { APPS, logPath } from "./run-directory.ts";

interface Program {
  readonly name: Exclude<ProgramName, "visitor">;
  readonly script: string;
  readonly port: number;
  readonly version?: string;
}

export const PROGRAMS: readonly Program[] = [
  { name: "productpage", script: "productpage.ts", port: HTTP_PORT },
  { name: "details", script: "details.ts", port: HTTP_PORT },
  { name: "ratings", script: "ratings.ts", port: 9081 },
  { name: "reviews-v1", script: "reviews.ts", port: HTTP_PORT, version: "v1" },
  { name: "reviews-v2", script: "reviews.ts", port: HTTP_PORT, version: "v2" },
  { name: "reviews-v3", script: "reviews.ts", port: HTTP_PORT, version: "v3" },
  { name: "echo", script: "echo.ts", port: ECHO_PORT },
];

export function startPrograms(lab: Lab, host: DemoHost): void {
  for (const program of PROGRAMS)
    if (host.programs.includes(program.name)) startProgram(lab, program, {}, host);
}

/** `env` is for tests without a mesh, which must supply the other programs' addresses. */
export function startProgram(
  lab: Lab,
  program: Program,
  env: { readonly [name: string]: string } = {},
  host = hostOf(program.name),
): ChildProcess {
  return lab.spawn(namespaceOf(host), [EXECUTABLE_IN_HOST, `${APPS}/${program.script}`], {
    uid: UID[program.name],
    log: logPath(program.name),
    env: {
      ...SCRIPT_ENVIRONMENT,
      HOME: "/nonexistent",
      PORT: String(program.port),
      ...(program.version === undefined ? {} : { VERSION: program.version }),
      ...rootlessEnvironment(host, UID[program.name]),
      ...env,
    },
  });
}

export const partCommand = (lab: Lab, part: PartName, input: unknown): readonly string[] =>
  lab.demoExecutable("demo", "part", part, JSON.stringify(input));

export function startResolver(lab: Lab): ChildProcess {
  const config: ResolverConfig = { addresses: HOSTS.map(gatewayOf) };
  return lab.spawn(ROUTER, partCommand(lab, "resolver", config), {
    uid: UID.bystander,
    capabilities: ["net_bind_service"],
    log: logPath("resolver"),
  });
}

/** Starts the visitor's load generator, which prints its counts as JSON lines on stdout. */
export function startLoad(lab: Lab, rate: number): ChildProcess {
  const config: LoadConfig = {
    page: outboundTarget(hostOf("visitor"), UID.visitor, { host: "productpage", port: HTTP_PORT }),
    echo: outboundTarget(hostOf("visitor"), UID.visitor, { host: "echo", port: ECHO_PORT }),
    rate,
    timeoutMs: 5_000,
  };
  return lab.spawn(namespaceOf(hostOf("visitor")), partCommand(lab, "load", config), {
    uid: UID.visitor,
    stdio: "pipe",
    log: logPath("visitor"),
  });
}
