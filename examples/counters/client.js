// Prints a counter, or adds each amount in turn and prints the sums. With `-` the amounts are the lines of standard input.
import { createInterface } from "node:readline";
import * as grpc from "@grpc/grpc-js";
import { counters } from "./protos.js";

const [address, path, name, ...amounts] = process.argv.slice(2);
if (!name) throw new Error("usage: node client.js HOST:PORT REPOSITORY COUNTER [AMOUNT... | -]");

const Counters = grpc.makeClientConstructor(counters, "Counters");
const client = new Counters(address, grpc.credentials.createInsecure());
const metadata = new grpc.Metadata();
metadata.set("quorate-path", encodeURIComponent(path));

/**
 * Has no retries: the router repeats a call during a failover, and the sidecars apply it once.
 * @param {"Add" | "Get"} method
 * @param {object} request
 * @returns {Promise<string>}
 */
function call(method, request) {
  return new Promise((resolve, reject) => {
    /** @type {grpc.requestCallback<{value: string}>} */
    const done = (error, counter) => (counter ? resolve(counter.value) : reject(error));
    client[method](request, metadata, { deadline: Date.now() + 30_000 }, done);
  });
}

if (amounts.length === 0) console.log(await call("Get", { name }));
for await (const text of amounts[0] === "-" ? createInterface(process.stdin) : amounts) {
  const amount = BigInt(text);
  if (amount !== BigInt.asIntN(64, amount)) throw new RangeError(`${text} does not fit in 64 bits`);
  console.log(await call("Add", { name, amount: String(amount) }));
}
client.close();
