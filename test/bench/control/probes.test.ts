import { expect, test } from "bun:test";
import type { CommandHelp } from "#cli/help/help.ts";
import { meshctlHelp } from "#cli/run.ts";
import { ASSETS } from "#registry/dashboard/assets.ts";
import { recorderRoutes } from "#registry/dashboard/recorder-routes.ts";
import { dashboardRoutes } from "#registry/dashboard/routes.ts";
import { viewRoutes } from "#registry/dashboard/view-routes.ts";
import { routesOf } from "#registry/http/app.ts";
import api from "#registry/http/response-schemas.json" with { type: "json" };
import { metricsRoutes } from "#registry/metrics/routes.ts";
import { PROBES, UNMEASURED } from "./probes.ts";

const treeOf = (command: CommandHelp): CommandHelp[] => [
  command,
  ...command.commands.flatMap(treeOf),
];
const nameOf = ({ name }: CommandHelp): string => name.replace("meshctl ", "");
const commands = treeOf(meshctlHelp());
/** No handler runs, so none needs its dependencies. */
const none = {} as never;
const dashboard = dashboardRoutes(none)
  .route("/", viewRoutes(none))
  .route("/dashboard", recorderRoutes(none));
const routes = [
  ...Object.keys(api.responses),
  ...routesOf(dashboard),
  ...routesOf(metricsRoutes(none)),
].filter(
  (route) => /^(?:GET|POST) /.test(route) && !Object.hasOwn(ASSETS, route.slice("GET ".length)),
);
const unmeasured = Object.values(UNMEASURED).flat();
const lines = PROBES.map(({ line }) => line.replace(/\?.*/, "").replace("/$HOST/", "/:name/"));

test("the control benchmark measures each command, or has a reason not to", () => {
  const leaves = commands.filter((one) => one.commands.length === 0).map(nameOf);
  const isCovered = (name: string) =>
    lines.some((line) => `${line} `.startsWith(`${name} `)) ||
    unmeasured.some((parent) => `${name} `.startsWith(`${parent} `));
  expect(leaves.filter((name) => !isCovered(name))).toEqual([]);
});

test("the control benchmark measures each GET and POST route, or has a reason not to", () => {
  expect(routes.filter((route) => !lines.includes(route) && !unmeasured.includes(route))).toEqual(
    [],
  );
});

test("the control benchmark's exceptions name only commands and routes that exist", () => {
  const known = [...commands.map(nameOf), ...routes];
  expect(unmeasured.filter((name) => !known.includes(name))).toEqual([]);
});
