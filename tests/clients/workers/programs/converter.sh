# Adds its pid to the file NAME.pids, and runs until the gate opens.
echo $$ >>"$1.pids"
until [ -e gate ]; do sleep 0.1; done
