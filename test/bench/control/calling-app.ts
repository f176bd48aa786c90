// The app of a host with a real agent: `calling-app.js NAME PORT GAP_MS`. It responds with its
// name. A line on standard input starts its calls to `web` and `pool`. At the end of the input it
// prints a Calls and keeps serving.
export interface Calls {
  readonly count: number;
  readonly failures: readonly string[];
  /** The distinct response bodies of each service, and the last one. */
  readonly answers: Readonly<Record<"web" | "pool", { all: string[]; last: string }>>;
}

const ANSWER_MAX_MS = 30_000;

const [name = "", port, gapMs] = process.argv.slice(2);
Bun.serve({ port: Number(port), idleTimeout: 0, fetch: () => new Response(name) });

const calls = { count: 0, failures: [] as string[] };
const answers: Calls["answers"] = { web: { all: [], last: "" }, pool: { all: [], last: "" } };

async function call(service: keyof typeof answers, host: string): Promise<void> {
  calls.count++;
  try {
    const answer = await fetch(`http://${host}/`, { signal: AbortSignal.timeout(ANSWER_MAX_MS) });
    const body = await answer.text();
    if (!answer.ok) throw new Error(`${answer.status} ${body}`);
    answers[service].last = body;
    if (!answers[service].all.includes(body)) answers[service].all.push(body);
  } catch (cause) {
    calls.failures.push(`${new Date().toISOString()} ${name} to ${service}: ${cause}`);
  }
}

const input = Bun.stdin.stream().getReader();
await input.read();
let hasEnded = false;
void input.read().then(() => {
  hasEnded = true;
});
// The last round starts after the end of the input.
for (let isLast = false; !isLast; await Bun.sleep(Number(gapMs))) {
  isLast = hasEnded;
  await Promise.all([call("web", "web.default.mesh"), call("pool", "pool.test")]);
}
console.log(JSON.stringify({ ...calls, answers } satisfies Calls));
