// A client of Mesos' HTTP APIs v1, for the tests' scheduler and executor.
import { type IncomingMessage, type RequestOptions, request } from "node:http";
import { readRecords } from "#registry/sources/records.ts";

/** Sends one call. Rejects with Mesos' explanation unless the status is 2xx. */
export async function post(options: RequestOptions, call: object): Promise<IncomingMessage> {
  const json = "application/json";
  const headers = { "content-type": json, accept: json, ...options.headers };
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    request({ ...options, method: "POST", headers, agent: false }, resolve)
      .on("error", reject)
      .end(JSON.stringify(call));
  });
  if ((response.statusCode ?? 500) < 300) return response;
  throw new Error(`${response.statusCode} ${Buffer.concat(await response.toArray())}`);
}

/** The events of a subscription. */
export async function* eventsOf<T>(response: IncomingMessage): AsyncIterable<T> {
  for await (const record of readRecords(response, 2 ** 24)) yield JSON.parse(record.toString());
}
