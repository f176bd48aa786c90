// A probe asks a program something and notes what came of it, before and after its service is declared. Nothing may differ.

/** The app's own host, a host of the mesh, a container of either, a host that never joined. */
export const CALLERS = ["host", "member", "container", "member's container", "outsider"] as const;
export type Caller = (typeof CALLERS)[number];
/** What the caller writes: an address of the app's host (`second`: another one of the same network card), or its name in the company's DNS. */
export const WAYS = ["ipv4", "ipv6", "name", "loopback", "second"] as const;
export type Way = (typeof WAYS)[number];

export interface Probe {
  readonly what: string;
  /** A shell script; $TO is whom to ask, $AT the same in a URL. What it prints and its exit code are the answer. */
  readonly script: string;
  /** A shell script on the app's host: the callers' addresses as the app saw them, a line each. Absent: the answer says it, or nothing does. */
  readonly seen?: string;
  /** Default: each caller in every way. */
  readonly by?: readonly (readonly [Caller, Way])[];
}

export interface Program {
  readonly name: string;
  readonly packages: readonly string[];
  /** Copied from this host to the app's, before `setUp`: a path there, and the file or directory here. */
  readonly files?: () => Promise<{ readonly [inside: string]: string }>;
  /** Its systemd services, which the probes start and restart. */
  readonly services: readonly string[];
  /** Run once on the app's host before the services start: what companies change in Debian's stock configuration. */
  readonly setUp?: string;
  /** The same on other hosts, once the app runs; $APPS is its host's address. */
  readonly beside?: { readonly member?: string; readonly nonMember?: string };
  /** User of the process, and the ports of its service; no port: it only calls others. */
  readonly user: string;
  readonly ports: readonly { readonly port: number; readonly protocol?: string }[];
  /** A company's firewall lets nobody in. */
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
          ...{ program, probe, caller, way },
          title: `${program.name}: ${probe.what}, by ${caller} to ${way}`,
        })),
    ),
  );
