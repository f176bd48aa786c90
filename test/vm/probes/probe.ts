// Defines probes. A probe sends a request to a program and records the result, before and after its
// service is declared. The results must not differ.

/**
 * Where a probe runs: the app's own host, another mesh host, a container on either, or a host that
 * has not joined.
 */
export const CALLERS = ["host", "member", "container", "member's container", "outsider"] as const;
export type Caller = (typeof CALLERS)[number];
/**
 * How the client addresses the app: by an IP address of its host, or by its name in the company's
 * DNS. `second` is another address of the same interface.
 */
export const WAYS = ["ipv4", "ipv6", "name", "loopback", "second"] as const;
export type Way = (typeof WAYS)[number];

export interface Probe {
  readonly what: string;
  /**
   * A shell script. $TO is the target, and $AT is the same for use in a URL. Its output and exit
   * code are the result.
   */
  readonly script: string;
  /**
   * A shell script on the app's host that prints the client addresses that the app saw, one per
   * line. Absent if the result contains the address, or if it is unavailable.
   */
  readonly seen?: string;
  /** The clients and ways to run it with. Default: EACH. */
  readonly by?: readonly (readonly [Caller, Way])[];
}

export interface Program {
  readonly name: string;
  readonly packages: readonly string[];
  /**
   * Files to copy to the app's host before `setUp`: destination path -> local file or directory.
   */
  readonly files?: () => Promise<{ readonly [inside: string]: string }>;
  /** Its systemd services, which the probes start and restart. */
  readonly services: readonly string[];
  /**
   * A script that runs once on the app's host before the services start. It makes the typical
   * changes to Debian's stock configuration.
   */
  readonly setUp?: string;
  /**
   * Setup scripts for the other hosts, run once the app is up. $APPS is the address of the app's
   * host.
   */
  readonly beside?: { readonly member?: string; readonly nonMember?: string };
  /** The user of the process. `ports` lists its service's ports, and is empty for a pure client. */
  readonly user: string;
  readonly ports: readonly { readonly port: number; readonly protocol?: string }[];
  /** The company's firewall blocks its ports. */
  readonly isClosed?: true;
  /** Nothing listens on its ports. */
  readonly isDown?: true;
  readonly probes: readonly Probe[];
}

const EACH: readonly (readonly [Caller, Way])[] = [
  ["host", "loopback"],
  ["host", "ipv4"],
  ["host", "ipv6"],
  ["host", "name"],
  ["member", "ipv4"],
  ["member", "ipv6"],
  ["member", "name"],
  ["container", "ipv4"],
  ["outsider", "ipv4"],
  ["outsider", "ipv6"],
];

export interface ProbeRun {
  readonly program: Program;
  readonly probe: Probe;
  readonly caller: Caller;
  readonly way: Way;
  /** Unique. */
  readonly title: string;
}

export const probeRunsOf = (
  programs: readonly Program[],
  ways: readonly Way[] = WAYS,
): readonly ProbeRun[] =>
  programs.flatMap((program) =>
    program.probes.flatMap((probe) =>
      (probe.by ?? EACH)
        .filter(([, way]) => ways.includes(way))
        .map(([caller, way]) => ({
          program,
          probe,
          caller,
          way,
          title: `${program.name}: ${probe.what}, by ${caller} to ${way}`,
        })),
    ),
  );
