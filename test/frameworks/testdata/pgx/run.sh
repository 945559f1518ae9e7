{{code 7}}
