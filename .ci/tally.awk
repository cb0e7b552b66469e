# Sums up the output of go test -json for ./test. With -v show=progress, it prints how far the run is. With
# -v show=skips, it prints how many tests were skipped for each reason. With -v show=started, it prints the
# directory and the name of each test that has started.

function field(name) {
  if (!match($0, "\"" name "\":\"([^\"\\\\]|\\\\.)*\"")) return ""
  return substr($0, RSTART + length(name) + 4, RLENGTH - length(name) - 5)
}

# A test's reason for skipping is the last message that it has logged.
/"Action":"output"/ {
  if (show == "skips" && (text = field("Output")) ~ /^ +[^ ]+\.go:[0-9]+: /) {
    sub(/^ +[^ ]+ /, "", text); sub(/\\n$/, "", text); gsub(/\\"/, "\"", text)
    logged[field("Package"), field("Test")] = text
  }
  next
}

/"Action":"run"/ && show == "started" {
  pkg = field("Package"); test = field("Test")
  sub(/^github\.com\/ktxn\/ktxn\//, "", pkg)
  gsub(/\\u003c/, "<", test); gsub(/\\u003e/, ">", test); gsub(/\\u0026/, "\\&", test); gsub(/\\"/, "\"", test)
  print pkg, test
}

/"Action":"start"/ { started[++packages] = field("Package") }

/"Action":"(pass|fail|skip)"/ {
  action = field("Action"); pkg = field("Package"); test = field("Test")
  if (test == "") { ended[pkg] = 1; next }
  count[action]++
  if (action == "skip") skips[(pkg, test) in logged ? logged[pkg, test] : "no reason given"]++
}

END {
  if (show == "started") exit
  if (show == "skips") {
    for (reason in skips) printf "%5d skipped: %s\n", skips[reason], reason | "sort -rn"
    exit
  }
  for (i = 1; i <= packages; i++) if (!(started[i] in ended)) running = running " " started[i]
  gsub(/github\.com\/ktxn\/ktxn\//, "", running)
  printf "%d passed, %d failed; %s\n", count["pass"], count["fail"], running ? "running" running : "compiling"
}
