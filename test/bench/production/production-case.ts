// A request with the features that production turns on, from an idle mesh up to full load.
import { measureIdle } from "#test/bench/cases/idle-cases.ts";
import type { Lab } from "#test/bench/lab.ts";
import type { Row } from "#test/bench/table.ts";
import {
  alternate,
  CPU,
  compare,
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

/**
 * The load rises, because a higher rate leaves compiled code that an agent at a low rate lacks.
 * `turnFactor` lengthens the turns, so that each includes an agent's periodic work.
 */
const LOADS = [
  { title: "20 requests/s", connections: 2, pauseMs: 96, turnFactor: 7 },
  { title: "1000 requests/s", connections: 32, pauseMs: 28, turnFactor: 2 },
  { title: "full load", connections: 32, pauseMs: undefined, turnFactor: 1 },
];

export async function productionCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const features = combine(
    browser(),
    accessLog(),
    regexRoutes(200),
    userTokens(50),
    allowRules(200),
  );
  const { contenders, count, verify } = await startScenario(lab, features);
  const idle = contenders.map((contender) => measureIdle(contender, pace, totalCpuMicros));
  const rows = compare("Production, idle", await Promise.all(idle));
  for (const { title, connections, pauseMs, turnFactor } of LOADS) {
    writeRequests({ ...features.requests, pauseMs });
    const series = await alternate(contenders, pace, (contender, seconds) => {
      const before = totalCpuMicros(contender);
      const load = sendRequests(contender, seconds * turnFactor, connections);
      const micros = (totalCpuMicros(contender) - before) / load.requests;
      count(contender, load.requests);
      return { [CPU]: micros, [RATE]: load.perSecond, [P99]: load.p99Ms, [RSS]: rssOf(contender) };
    });
    rows.push(...compare(`Production, ${title}`, series));
  }
  await verify();
  return rows;
}
