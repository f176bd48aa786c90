// Sections of docs/benchmarks.md that `npm run bench` does not measure. They were measured by hand
// at commit c32017d8, with ztunnel at 62d8265. Delete a section when the benchmark gets its cases.

export const PRODUCTION_SECTION = `## With production features
**With access logs, JWTs and hundreds of routes and rules, Ironmesh needs as much CPU as Envoy or more, and about twice its memory.**

These figures come from a separate measurement, which \`npm run bench\` does not repeat. Two agents and two Envoys 1.40.2 took turns, with mTLS, one thread each, 32 connections and responses of 1 KB.
The machine's speed drifted, so compare only within a row.

| Case | Ironmesh, µs of CPU | Envoy, µs of CPU | Ratio |
| --- | --- | --- | --- |
| A bare request, at the start and at the end | 70, 61 | 436, 247 | 0.16, 0.25 |
| A browser's request: 19 more headers, 1.4 KB of cookies, 2,000 paths | 67 | 281 | 0.24 |
| The access log at both ends | 152 | 237 | 0.64 |
| 200 regex routes | 140 | 270 | 0.52 |
| 200 ALLOW rules with path templates | 138 | 400 | 0.34 |
| RS256 tokens of 20,000 users | 220 | 358 | 0.62 |
| **The previous five together** | **629** | **485** | **1.30** |
| A Lua script that reads the browser's headers and cookies | 288 | 344 | 0.84 |
| Requests to 100 services | 98 | 255 | 0.38 |

With all five, the agents used 340 MB (Envoy: 141), and p99 was 43 ms (Envoy: 44).
Repeats with more recently started agents gave 1.20 and 1.04 times Envoy's CPU, 1.85 times its memory and 1.3 times its p99.`;

export const ZTUNNEL_SECTION = `## ztunnel
A separate measurement compared the CPU of Ironmesh and of Istio's ztunnel, side by side. \`npm run bench\` does not repeat it.

| Case | Ratio |
| --- | --- |
| Redis with 50 connections | 0.87 |
| Redis with 1 connection | 1.40 |
| Redis with new connections | 0.94 |
| Bulk TCP | 1.02 |
| A download | 0.92 |
| HTTP requests, which ztunnel does not parse | 1.30 |`;
