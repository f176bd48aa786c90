// The comparisons that trials share.
import { expect } from "bun:test";
import type { Role } from "#test/simulation/world/place.ts";
import type { Request, Result, Site, User } from "./site.ts";

/** Handshakes and slow threads add less than this to a call, on the slowest simulated network. */
export const SLACK_MS = 700;
/** Two endpoints that are equally likely both get one of so many calls, except once in 8 million. */
export const SPREAD_CALLS = 24;

export const statuses = (results: readonly Result[]) => results.map(({ status }) => status);
/** Sorted, and each only once. */
export const versions = (results: readonly Result[]) =>
  [...new Set(results.map(({ version }) => version))].sort();
export const count = (results: readonly Result[], status: number): number =>
  results.filter((one) => one.status === status).length;

export function expectBetween(value: number | undefined, min: number, max: number): void {
  expect(value).toBeGreaterThanOrEqual(min);
  expect(value).toBeLessThanOrEqual(max);
}

/** Timers can be a little early, because the event loop reads the clock once for each turn. */
export const expectAfter = (actualMs: number | undefined, ms: number): void =>
  expectBetween(actualMs, ms - 50, ms + SLACK_MS);

export function expectSuccesses(results: readonly Result[]): void {
  const failures = results.filter(({ status }) => status !== 200);
  expect(failures.map((one) => `${one.status} ${one.body} at ${one.startMs}`)).toEqual([]);
}

/** The request reaches the app, or gets this status without reaching it. */
export async function expectStatus(site: Site, status: number, request: Request): Promise<Result> {
  const result = await site.request(request);
  const outcome = { status: result.status, attempts: result.attempts };
  expect(outcome, `${JSON.stringify(request).slice(0, 200)}: ${result.body.slice(0, 100)}`).toEqual(
    { status, attempts: status === 200 ? 1 : 0 },
  );
  return result;
}

/** The requests reach exactly these versions. */
export async function expectSpread(
  site: Site,
  expected: readonly string[],
  request: Request = {},
): Promise<void> {
  const results = await site.repeat(expected.length === 1 ? 10 : SPREAD_CALLS, request);
  expectSuccesses(results);
  expect<unknown>(versions(results), JSON.stringify(request)).toEqual(expected);
}

export const ALL = "http grpc tcp udp";
export const isEchoed = (outcome: string): boolean => /^[vx]\d$/.test(outcome);

/** Each user reaches the app with exactly these protocols. */
export async function expectAccess(
  site: Site,
  expected: Partial<Record<User, string>>,
): Promise<void> {
  const protocolsOf = async (as: User) => {
    const [http, grpc, tcp, udp] = await Promise.all([
      site.request({ as, bytes: 200 }),
      site.request({ as, protocol: "grpc" }),
      site.dial({ as }),
      site.udp({ as }).then((flow) => flow.send()),
    ]);
    for (const { seen, status, body } of [http, grpc])
      if (seen) expect({ status, body }).toEqual({ status: 200, body: seen.body });
    const passed = [http.seen, grpc.seen, isEchoed(tcp), isEchoed(udp)];
    return [as, `${ALL.split(" ").filter((_, i) => passed[i])}`.replaceAll(",", " ")];
  };
  const actual = await Promise.all((Object.keys(expected) as User[]).map(protocolsOf));
  expect(Object.fromEntries(actual)).toEqual(expected);
}

/** The sum of a metric's series that contain all of `parts`. */
export const sumSeries = (metrics: string, name: string, ...parts: string[]): number =>
  metrics
    .split("\n")
    .filter((line) => line.startsWith(`${name}{`) && parts.every((part) => line.includes(part)))
    .reduce((sum, line) => sum + Number(line.slice(line.lastIndexOf(" "))), 0);

/** The series of these roles' hosts that name the site's namespace. */
export async function readSeries(site: Site, roles: readonly Role[]): Promise<string> {
  const pages = await Promise.all(roles.map((role) => site.scrape(role)));
  return (
    pages
      .join("")
      .match(new RegExp(`^.*${site.namespace}\\b.*$`, "gm"))
      ?.join("\n") ?? ""
  );
}

export const readMetric = async (
  site: Site,
  roles: readonly Role[],
  name: string,
  ...parts: string[]
) => sumSeries(await readSeries(site, roles), name, ...parts);
