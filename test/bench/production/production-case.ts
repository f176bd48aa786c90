// A request with the features that production turns on, from an idle mesh up to full load.
import { measureIdle } from "#test/bench/cases/idle-cases.ts";
import type { Lab } from "#test/bench/lab.ts";
import type { Row } from "#test/bench/table.ts";
import {
  alternate,
  type Contender,
  CPU,
  compare,
  type Figures,
  P99,
  type Pace,
  RATE,
  RSS,
  rssOf,
  totalCpuMicros,
} from "#test/bench/turns.ts";
import { accessLog } from "./access-log.ts";
import { browser } from "./browser.ts";
import { allowRules, regexRoutes } from "./matching.ts";
import { sendRequests, writeRequests } from "./requests.ts";
import { startScenario } from "./run.ts";
import { combine } from "./scenario.ts";
import { userTokens } from "./tokens.ts";

interface Load {
  readonly title: string;
  readonly connections: number;
  /** See Requests. */
  readonly pauseMs: number | undefined;
  /** Lengthens the turns, so that each includes an agent's periodic work. */
  readonly turnFactor: number;
}

const AT_20: Load = { title: "20 requests/s", connections: 2, pauseMs: 96, turnFactor: 14 };
const AT_200: Load = { title: "200 requests/s", connections: 20, pauseMs: 96, turnFactor: 7 };
const AT_1000: Load = { title: "1000 requests/s", connections: 32, pauseMs: 28, turnFactor: 2 };
const FULL: Load = { title: "full load", connections: 32, pauseMs: undefined, turnFactor: 1 };

/** For each second of `--warm-up`. By default they are an hour and ten minutes. */
const AGED_SECONDS = { serving: 180, quiet: 30 };
/** One client runs no longer than this. */
const AGING_TURN_SECONDS = 10;

/** The load rises, because a higher rate leaves compiled code that an agent at a low rate lacks. */
export async function productionCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const { contenders, turnAt, verify } = await startProduction(lab);
  const idle = contenders.map((contender) => measureIdle(contender, pace, totalCpuMicros));
  const rows = compare("Production, idle", await Promise.all(idle));
  for (const load of [AT_20, AT_200, AT_1000, FULL])
    rows.push(
      ...compare(`Production, ${load.title}`, await alternate(contenders, pace, turnAt(load))),
    );
  await verify();
  return rows;
}

/** Proxies that have served a low rate in turns for an hour. Then one burst, after ten quiet minutes. */
export async function agedCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const { contenders, turnAt, verify } = await startProduction(lab);
  const aging = turnAt({ ...AT_20, turnFactor: 1 });
  const untilMs = performance.now() + AGED_SECONDS.serving * pace.warmUpSeconds * 1_000;
  while (performance.now() < untilMs)
    for (const contender of contenders) aging(contender, AGING_TURN_SECONDS);
  const rows: Row[] = [];
  for (const load of [AT_20, AT_200]) {
    const series = await alternate(contenders, { ...pace, warmUpSeconds: 0 }, turnAt(load));
    rows.push(...compare(`An hour old, ${load.title}`, series));
  }
  await Bun.sleep(AGED_SECONDS.quiet * pace.warmUpSeconds * 1_000);
  const burst = turnAt(AT_1000);
  const bursts = contenders.map((who) => ({ name: who.name, rounds: [burst(who, pace.seconds)] }));
  await verify();
  return [...rows, ...compare("A burst after ten quiet minutes", bursts)];
}

async function startProduction(lab: Lab) {
  const features = combine(
    browser(),
    accessLog(),
    regexRoutes(200),
    userTokens(50),
    allowRules(200),
  );
  const { contenders, count, verify } = await startScenario(lab, features);
  const turnAt =
    ({ connections, pauseMs, turnFactor }: Load) =>
    (contender: Contender, seconds: number): Figures => {
      writeRequests({ ...features.requests, pauseMs });
      const before = totalCpuMicros(contender);
      const load = sendRequests(contender, seconds * turnFactor, connections);
      const micros = (totalCpuMicros(contender) - before) / load.requests;
      count(contender, load.requests);
      return { [CPU]: micros, [RATE]: load.perSecond, [P99]: load.p99Ms, [RSS]: rssOf(contender) };
    };
  return { contenders, turnAt, verify };
}
