// The features that production turns on: each alone, and all together.
import { accessLog } from "./access-log.ts";
import { browser, luaCookies } from "./browser.ts";
import { allowRules, manyServices, regexRoutes } from "./matching.ts";
import { combine, type Features, type Scenarios } from "./scenario.ts";
import { userTokens } from "./tokens.ts";

export const production = (): Features =>
  combine(browser(), accessLog(), regexRoutes(200), userTokens(20_000), allowRules(200));

export const PRODUCTION_SCENARIOS: Scenarios = {
  bare: { title: "A bare request", features: () => ({}), cpu: { must: 0.25, goal: 0.12 } },
  browser: { title: "A browser's request", features: browser, cpu: { must: 0.24, goal: 0.15 } },
  log: { title: "Access log on both sides", features: accessLog, cpu: { must: 0.3, goal: 0.2 } },
  routes: {
    title: "200 regex routes",
    features: () => regexRoutes(200),
    cpu: { must: 0.28, goal: 0.16 },
  },
  rules: {
    title: "200 ALLOW rules",
    features: () => allowRules(200),
    cpu: { must: 0.2, goal: 0.12 },
  },
  tokens: {
    title: "RS256 tokens of 20,000 users",
    features: () => userTokens(20_000),
    cpu: { must: 0.42, goal: 0.2 },
  },
  all: {
    title: "A production request",
    features: production,
    cpu: { must: 0.5, goal: 0.25 },
    rss: { must: 1.5, goal: 1 },
    p99: { must: 0.6, goal: 0.3 },
  },
  paced: {
    title: "A production request, about 1,000/s",
    features: () => combine(production(), { requests: { pauseMs: 30 } }),
    cpu: {},
    p99: {},
  },
  lua: {
    title: "Lua that reads headers and cookies",
    features: luaCookies,
    cpu: { must: 0.48, goal: 0.3 },
  },
  services: {
    title: "Requests to 100 services",
    features: () => manyServices(100),
    cpu: { must: 0.38, goal: 0.22 },
  },
  "bare-again": {
    title: "A bare request, after all others",
    features: () => ({}),
    cpu: { must: 0.25, goal: 0.12 },
  },
};
