import { eventually } from "../../support/hosts/hosts.ts";

/** A count once it is at least so high. A thread announces a new series a moment after the event that began it. */
export const counted = (least: number, count: () => Promise<number>): Promise<number> =>
  eventually(`a count of ${least}`, async () => {
    const now = await count();
    return now >= least ? now : undefined;
  });
