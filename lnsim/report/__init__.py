"""Reports of runs: the result value, the terminal verdict, the HTML page and comparisons."""
