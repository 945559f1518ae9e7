{{code 2}}
