#!/bin/sh
. "$1"
echo "{\"value\": \"$word $loud $_ansible_check_mode\"}"
