// The halves of the executable that live outside cli/: what the CLI asks of them. cli/main.ts wires them in; each loads only when it
// runs. Shapes are said here because cli/ may not import the agent's or the registry's wiring.
import type { AgentOptions } from "./agent-options.ts";

export interface ServerOptions {
  readonly stateDir: string;
  readonly listen?: string;
  readonly advertise?: readonly string[];
  readonly trustDomain?: string;
  readonly outboundPolicy?: "allow_any" | "registry_only";
  readonly isNewEpoch?: boolean;
  readonly certificateLifetimeMs?: number;
  readonly returnGraceMs?: number;
  readonly registry?: "embedded" | "consul";
  readonly consulAddress?: string;
  readonly consulTokenFile?: string;
  readonly consulCaFile?: string;
  readonly sources?: string;
  readonly logLevel?: "error" | "warn" | "info" | "debug";
}

export interface MigrationResult {
  readonly version: number;
  readonly resources: number;
  readonly hosts: number;
}

export type JoinOutcome =
  | { readonly ok: true; readonly value: { readonly host: string; readonly trustDomain: string } }
  | {
      readonly ok: false;
      readonly error: { readonly code?: string; readonly message: string; readonly next: string };
    };

/** One sentence when it cannot be done; else lines to show. `differences`: the host is not as planned. */
export type RedirectOutcome =
  | { readonly is: "failed"; readonly reason: string }
  | { readonly is: "done"; readonly text: string; readonly warnings?: readonly string[] }
  | { readonly is: "differences"; readonly lines: readonly string[] };
export type RedirectVerb = "plan" | "apply" | "status" | "remove" | "confirm" | "undo" | "watchdog";
export interface ApplyOptions {
  /** The host's network is not up yet, so its addresses may still change. */
  readonly isBoot?: boolean;
  /** The host undoes the change after this time, unless an operator confirms it. */
  readonly confirmWithinMs?: number | undefined;
}

/** What came of a redirect like the agent's in an empty network namespace: this host's own rules were not touched. */
export type RedirectDryRun =
  | { readonly is: "works"; readonly backend: string }
  | { readonly is: "fails"; readonly reason: string }
  /** No such network could be made. */
  | { readonly is: "not_tried"; readonly reason: string };

/** A feature that this host's kernel or nft lacks. */
export interface KernelGap {
  readonly name: string;
  readonly found: string;
  readonly next: string;
}

export interface Programs {
  /** Each resolves when it was stopped. */
  agent(options: AgentOptions): Promise<void>;
  server(options: ServerOptions): Promise<number>;
  /** Rejects when the server would not start with these options. */
  checkServer(options: ServerOptions): Promise<unknown>;
  /** Moves the mesh of the embedded store to Consul. */
  migrate(options: ServerOptions): Promise<MigrationResult>;
  /** `choice` is for group tokens: see NameChoice in agent/control/identity/join.ts. */
  join(
    token: string,
    stateDir: string,
    choice?: { readonly name?: string | undefined; readonly previous?: string | undefined },
  ): Promise<JoinOutcome>;
  redirect(verb: RedirectVerb, options: AgentOptions, how?: ApplyOptions): Promise<RedirectOutcome>;
  /** Names and addresses of this host's containers, a line for each change. Resolves when the first was told. */
  containers(onLine: (line: string) => void): Promise<void>;
  tryRedirect(options: AgentOptions): Promise<RedirectDryRun>;
  /** Needs root. */
  kernelGaps(options: AgentOptions): Promise<readonly KernelGap[]>;
  /** Why an agent with these options could not run on this host, and what to do; undefined: nothing is known against it. */
  refuseHost(options: AgentOptions): Promise<string | undefined>;
}
