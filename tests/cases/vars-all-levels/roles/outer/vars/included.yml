included_wins: included
fact_wins: included
role_param_wins: included
include_param_wins: included
extra_wins: included
