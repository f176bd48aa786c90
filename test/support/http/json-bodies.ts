// JSON bodies for tests of compression.

/** A list of orders, of at least `bytes`. Each seed gives other values. gzip leaves about a fifth. */
export function ordersJson(bytes: number, seed = 1): string {
  let state = seed;
  const random = (below: number): number => {
    state = (state * 48_271) % 2_147_483_647;
    return state % below;
  };
  const orders: string[] = [];
  for (let length = 0; length < bytes; ) {
    const order = JSON.stringify({
      id: random(1e9),
      customer: `${random(1e9).toString(36)}@example.com`,
      status: ["open", "paid", "shipped", "returned"][random(4)],
      createdAt: new Date(1.7e12 + 1_000 * random(3e7)).toISOString(),
      total: { amount: random(1e5) / 100, currency: "EUR" },
    });
    orders.push(order);
    length += order.length + 1;
  }
  return `[${orders.join(",")}]`;
}
