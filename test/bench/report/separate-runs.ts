// The section of docs/benchmarks.md that `npm run bench` does not measure. It was measured by hand
// at commit c32017d8, with ztunnel at 62d8265.

export const ZTUNNEL_SECTION = `## ztunnel
A separate measurement compared the CPU of an earlier build and of Istio's ztunnel, side by side. \`npm run bench\` does not repeat it.

| Case | Ratio |
| --- | --- |
| Redis with 50 connections | 0.87 |
| Redis with 1 connection | 1.40 |
| Redis with new connections | 0.94 |
| Bulk TCP | 1.02 |
| A download | 0.92 |
| HTTP requests, which ztunnel does not parse | 1.30 |`;
