"""The parts behind `mortarmq.tasks.step`. A job runs from the top at each resume, and skips every step with a value."""
