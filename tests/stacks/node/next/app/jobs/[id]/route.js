import { app } from "../../tasks.js";

export async function GET(_request, { params }) {
  const job = app.job((await params).id);
  return Response.json(
    await job.status().then(
      ({ state_name }) => state_name,
      ({ name }) => name,
    ),
  );
}
