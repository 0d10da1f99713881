#!/usr/bin/python
# WANT_JSON
import json
import sys

with open(sys.argv[1]) as file:
    print(json.dumps({"value": sum(json.load(file)["numbers"])}))
