// Measures lists of 2,000 routes or rules against lists of 20, in two meshes that take turns.
import type { Pace } from "#test/bench/cases/load-cases.ts";
import type { Lab } from "#test/bench/lab.ts";
import type { Row } from "#test/bench/table.ts";
import { alternate, compare, withCpu } from "#test/bench/targets/turns.ts";
import { allowRules, regexRoutes, tenantRoutes } from "./matching.ts";
import { sendRequests, writeRequests } from "./requests.ts";
import { agentsOf, change } from "./run.ts";

const LISTS = [
  { name: "routes", title: "2,000 regex routes", createList: regexRoutes },
  { name: "tenants", title: "2,000 routes by a header", createList: tenantRoutes },
  { name: "rules", title: "2,000 ALLOW rules", createList: allowRules },
];
const TARGET = { measure: "CPU us/request", must: 1.2 };

export async function matchingCase(lab: Lab, pace: Pace): Promise<Row[]> {
  const secondMesh = await lab.secondMesh();
  const rows: Row[] = [];
  for (const { name, title, createList } of LISTS) {
    if (pace.scenarios?.includes(name) === false) continue;
    const long = { ...agentsOf(lab.mesh), mesh: lab.mesh, list: createList(2_000) };
    const short = { ...agentsOf(secondMesh, "with 20"), mesh: secondMesh, list: createList(20) };
    for (const { mesh, list } of [long, short]) change(mesh, "apply", list);
    const series = await alternate([long, short], pace, (contender, seconds) => {
      writeRequests((contender.name === long.name ? long : short).list.requests ?? {});
      const [load, cpu] = withCpu(contender, () => sendRequests(contender, seconds));
      return { [TARGET.measure]: cpu / load.requests };
    });
    for (const { mesh, list, ...agents } of [long, short]) {
      await list.verify?.(agents, list.requests ?? {}, 0);
      change(mesh, "delete", list);
    }
    rows.push(...compare(title, series, TARGET));
  }
  return rows;
}
