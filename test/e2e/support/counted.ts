import { eventually } from "#test/support/hosts/hosts.ts";

/**
 * Waits until a count reaches `least`, and returns it. A thread publishes a new metric series
 * slightly after its first event.
 */
export const counted = (least: number, count: () => Promise<number>): Promise<number> =>
  eventually(`a count of ${least}`, async () => {
    const now = await count();
    return now >= least ? now : undefined;
  });
