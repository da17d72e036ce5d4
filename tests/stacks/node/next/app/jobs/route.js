import { double } from "../tasks.js";

export async function POST(request) {
  return Response.json((await double.enqueue(await request.json())).id);
}
